"""When a service is restarted and when it keeps running, with a fake supervisor."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import EngineError
from kairos_sdk.service.apply import WantedService, converge_service
from kairos_sdk.service.definition import File, Home, Service
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.openrc import OpenRc
from kairos_sdk.service.systemd import Systemd
from kairos_testing.supervisors import FakeSupervisor

HOME = Home("/var/lib/kairos/engine_example", "/etc/example")
UNIT, TOKEN = File("/etc/units/example", "run --all"), File("/etc/example/token", "one")
WANTED = WantedService(
    name="example", read_at_start=(UNIT,), read_later=(TOKEN,), data_directory="/srv", kubeconfig="/etc/example/admin"
)


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(HOME, tmp_path)


@pytest.fixture
def supervisor() -> FakeSupervisor:
    return FakeSupervisor()


async def test_the_service_state_file_lists_the_written_files_and_the_started_service(
    disk: Disk, supervisor: FakeSupervisor
) -> None:
    await converge_service(supervisor, disk, WANTED)
    assert supervisor.orders() == ["restart example"]
    assert (disk.read(UNIT.path), disk.read(TOKEN.path)) == ("run --all", "one")
    state = disk.state()
    assert (state.service, state.files) == ("example", (UNIT.path, TOKEN.path))
    assert (state.data_directory, state.kubeconfig) == ("/srv", "/etc/example/admin")
    # Another digest of the same files would restart Kubernetes on every machine whose agent is upgraded.
    assert state.running == "973d0ca491f876916abae7f1d9e853b655dcac5e9c0707a72b67b74c6be17d51"


@pytest.mark.parametrize(
    ("wanted", "order"),
    [
        (WANTED, "start example"),
        (replace(WANTED, read_later=()), "start example"),
        (replace(WANTED, read_later=(replace(TOKEN, content="two"),)), "start example"),
        (replace(WANTED, read_at_start=(replace(UNIT, content="run"),)), "restart example"),
        (replace(WANTED, read_at_start=(replace(UNIT, path="/etc/units/other"),)), "restart example"),
        (replace(WANTED, read_at_start=(UNIT, File("/etc/logrotate.d/example", "", restarts=False))), "start example"),
        (replace(WANTED, has_news=True), "restart example"),
        (replace(WANTED, name="other"), "restart other"),
    ],
)
async def test_a_service_is_restarted_only_on_request_or_if_its_startup_files_changed(
    disk: Disk, supervisor: FakeSupervisor, wanted: WantedService, order: str
) -> None:
    await converge_service(supervisor, disk, WANTED)
    supervisor.orders()
    await converge_service(supervisor, disk, wanted)
    assert supervisor.orders() == [order]
    assert disk.state().files == tuple(file.path for file in (*wanted.read_at_start, *wanted.read_later))
    assert all(disk.read(file.path) == file.content for file in (*wanted.read_at_start, *wanted.read_later))
    await converge_service(supervisor, disk, replace(wanted, has_news=False))
    assert supervisor.orders() == [f"start {wanted.name}"]


async def test_changing_an_ignored_part_of_a_service_file_causes_no_restart(
    disk: Disk, supervisor: FakeSupervisor
) -> None:
    steady = (replace(UNIT, content="run"),)
    await converge_service(supervisor, disk, replace(WANTED, compared=steady))
    supervisor.orders()
    changed = replace(WANTED, read_at_start=(replace(UNIT, content="run --other"),), compared=steady)
    await converge_service(supervisor, disk, changed)
    assert supervisor.orders() == ["start example"]
    assert disk.read(UNIT.path) == "run --other"
    await converge_service(supervisor, disk, replace(changed, compared=(replace(UNIT, content="walk"),)))
    assert supervisor.orders() == ["restart example"]


async def test_starting_to_ignore_part_of_a_service_file_causes_no_restart(
    disk: Disk, supervisor: FakeSupervisor
) -> None:
    await converge_service(supervisor, disk, WANTED)
    supervisor.orders()
    steady = replace(WANTED, compared=(replace(UNIT, content="run"),))
    for content in ("run --all", "run --other"):
        await converge_service(supervisor, disk, replace(steady, read_at_start=(replace(UNIT, content=content),)))
        assert supervisor.orders() == ["start example"]


async def test_a_failed_service_start_is_retried_even_if_no_file_changed(
    disk: Disk, supervisor: FakeSupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(service: str) -> None:
        raise EngineError(f"{service} does not start")

    changed = replace(WANTED, read_at_start=(replace(UNIT, content="run"),))
    await converge_service(supervisor, disk, WANTED)
    with monkeypatch.context() as patch:
        patch.setattr(supervisor, "restart", fail)
        with pytest.raises(EngineError, match="does not start"):
            await converge_service(supervisor, disk, changed)
    supervisor.orders()
    await converge_service(supervisor, disk, changed)
    assert supervisor.orders() == ["restart example"]


SERVICE = Service("example", ("run",), {})
WITH_COPIES = replace(WANTED, read_at_start=Systemd().files(SERVICE, "/bin/example"))
WITHOUT_COPIES = replace(WANTED, read_at_start=tuple(file for file in WITH_COPIES.read_at_start if not file.is_copy))
SCRIPT = replace(WANTED, read_at_start=OpenRc(HOME).files(SERVICE, "/bin/example"))


async def test_adding_and_removing_the_copies_of_a_unit_causes_no_restart(
    disk: Disk, supervisor: FakeSupervisor
) -> None:
    for wanted in (WITHOUT_COPIES, WITH_COPIES, WITHOUT_COPIES):
        await converge_service(supervisor, disk, wanted)
    assert supervisor.orders() == ["restart example", "start example", "start example"]
    assert not list(disk.path("/etc/systemd/system/example.service.d").iterdir())


async def test_a_home_directory_comes_and_goes_with_the_agents_version_without_a_restart(
    disk: Disk, supervisor: FakeSupervisor
) -> None:
    with_home = replace(WANTED, read_at_start=Systemd().files(replace(SERVICE, needs_home=True), "/bin/example"))
    for wanted in (WITH_COPIES, with_home, WITH_COPIES):
        await converge_service(supervisor, disk, wanted)
        drop_in = disk.read("/etc/systemd/system/example.service.d/00-kairos.conf") or ""
        assert ("User=root" in drop_in.splitlines()) == (wanted is with_home)
    assert supervisor.orders() == ["restart example", "start example", "start example"]


@pytest.mark.parametrize(
    ("before", "wanted", "order"),
    [(WITH_COPIES, WITH_COPIES, "start"), (WITHOUT_COPIES, WITH_COPIES, "restart"), (SCRIPT, SCRIPT, "restart")],
)
@pytest.mark.parametrize("replaced", [0, 1], ids=["definition", "environment"])
async def test_a_service_that_may_run_from_a_replaced_file_is_restarted(
    disk: Disk, before: WantedService, wanted: WantedService, order: str, replaced: int
) -> None:
    supervisor = FakeSupervisor()
    await converge_service(supervisor, disk, before)
    file = before.read_at_start[replaced]
    disk.path(file.path).write_bytes(b"# from an image \xff")
    for _ in range(2):
        await converge_service(supervisor, disk, wanted)
    assert supervisor.orders()[1:] == [f"{order} example", "start example"]
    assert disk.read(file.path) == file.content
