"""Installing and removing the agent's service is idempotent, and preserves files that Kairos did not write."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kairos_app.install.definition import AgentService
from kairos_app.install.installer import OWED, Installation
from kairos_core.errors import ServiceError

SERVICE = AgentService(("/opt/kairos/bin/kairos",))
OTHER = replace(SERVICE, api="127.0.0.1:8080")
UNIT = "etc/systemd/system/kairos.service"
WANTED = "etc/systemd/system/multi-user.target.wants/kairos.service"
ENVIRONMENT = "etc/kairos/agent.env"


@pytest.fixture
def live(tmp_path: Path, init: Any) -> Installation:
    (tmp_path / "run").mkdir()
    return Installation(init, tmp_path, is_live=True)


def files(root: Path) -> dict[str, tuple[int, str]]:
    """Return all files under a root, with their modes and contents."""
    return {
        str(path.relative_to(root)): (path.lstat().st_mode & 0o7777, path.read_text())
        for path in sorted(root.rglob("*"))
        if path.is_file() and not path.is_symlink()
    }


def test_the_first_installation_writes_enables_and_starts_the_service(
    live: Installation, tmp_path: Path, init: Any
) -> None:
    outcome = live.install(SERVICE, now=True)
    assert (outcome.started, outcome.owed) == ("started", False)
    assert [str(Path(path).relative_to(tmp_path)) for path in outcome.written] == [ENVIRONMENT, UNIT, WANTED]
    assert init.told == ["reload", "start"]
    assert (tmp_path / WANTED).readlink() == Path("/") / UNIT
    assert live.installed() == SERVICE


def test_a_second_installation_changes_nothing(live: Installation, tmp_path: Path, init: Any) -> None:
    live.install(SERVICE, now=True)
    before = files(tmp_path)
    init.told.clear()
    outcome = live.install(SERVICE, now=True)
    assert (outcome.written, outcome.started) == ((), "")
    assert init.told == ["start"]  # a no-op for a running unit
    assert files(tmp_path) == before


def test_new_options_change_only_the_unit_and_restart_the_agent(live: Installation, tmp_path: Path, init: Any) -> None:
    live.install(SERVICE, now=True)
    init.told.clear()
    outcome = live.install(OTHER, now=True)
    assert outcome.written == (str(tmp_path / UNIT),)
    assert init.told == ["reload", "restart"]
    assert live.installed() == OTHER
    assert not (tmp_path / OWED.format("kairos")[1:]).exists()


def test_reinstalling_without_the_now_option_postpones_the_service_restart(live: Installation, init: Any) -> None:
    live.install(SERVICE, now=True)
    assert live.install(OTHER, now=False).owed
    init.told.clear()
    outcome = live.install(OTHER, now=True)
    assert (outcome.written, outcome.started, outcome.owed) == ((), "restarted", False)
    assert init.told == ["restart"]


def test_a_failed_service_restart_stays_pending(live: Installation, init: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*, afresh: bool) -> None:
        raise ServiceError("'systemctl restart kairos.service' failed")

    live.install(SERVICE, now=True)
    with monkeypatch.context() as broken:
        broken.setattr(init, "start", fail)
        with pytest.raises(ServiceError):
            live.install(OTHER, now=True)
    assert live.install(OTHER, now=True).started == "restarted"


def test_a_service_that_was_disabled_is_enabled_without_a_restart(
    live: Installation, tmp_path: Path, init: Any
) -> None:
    live.install(SERVICE, now=True)
    (tmp_path / WANTED).unlink()
    init.told.clear()
    assert live.install(SERVICE, now=True).written == (str(tmp_path / WANTED),)
    assert init.told == ["reload", "start"]


def test_a_relative_symlink_created_by_systemctl_enable_is_not_rewritten(live: Installation, tmp_path: Path) -> None:
    live.install(SERVICE, now=True)
    (tmp_path / WANTED).unlink()
    (tmp_path / WANTED).symlink_to("../kairos.service")
    assert live.install(SERVICE, now=True).written == ()
    live.uninstall(purge=False)
    assert not (tmp_path / WANTED).is_symlink()


def test_the_environment_file_is_private_and_keeps_user_edits(live: Installation, tmp_path: Path) -> None:
    live.install(SERVICE, now=True)
    file = tmp_path / ENVIRONMENT
    assert file.stat().st_mode & 0o7777 == 0o600
    file.write_text('HTTPS_PROXY="http://joe:secret@proxy:3128"\n')
    file.chmod(0o644)
    live.install(OTHER, now=True)
    assert file.read_text() == 'HTTPS_PROXY="http://joe:secret@proxy:3128"\n'
    assert file.stat().st_mode & 0o7777 == 0o600
    live.uninstall(purge=False)
    assert file.exists()
    live.uninstall(purge=True)
    assert not file.exists()


def test_a_user_written_unit_is_backed_up_and_restored(live: Installation, tmp_path: Path, init: Any) -> None:
    unit = tmp_path / UNIT
    unit.parent.mkdir(parents=True)
    unit.write_text("[Service]\nExecStart=/usr/local/bin/kairos start\n")
    live.install(SERVICE, now=True)
    live.install(OTHER, now=True)
    assert live.installed() == OTHER
    done = live.uninstall(purge=False)
    assert f"removed {unit}, and restored the previous file" in done
    assert unit.read_text().startswith("[Service]")
    init.running = True
    assert live.uninstall(purge=False) == []
    assert init.running
    assert live.uninstall(purge=True) == ["stopped the agent"]
    assert unit.exists()


def test_uninstall_stops_the_agent_and_removes_all_its_files(live: Installation, tmp_path: Path, init: Any) -> None:
    live.install(OTHER, now=True)
    init.told.clear()
    done = live.uninstall(purge=False)
    assert done[0] == "stopped the agent"
    assert init.told == ["stop", "reload"]
    assert files(tmp_path) == {}
    assert live.uninstall(purge=False) == []
    assert init.told == ["stop", "reload"]


def test_installing_into_an_image_writes_files_but_starts_no_service(tmp_path: Path, init: Any) -> None:
    image = Installation(init, tmp_path, is_live=False)
    assert image.install(SERVICE, now=True).started == ""
    assert (tmp_path / WANTED).is_symlink()
    image.uninstall(purge=False)
    assert files(tmp_path) == {}
    assert init.told == []


def test_the_error_for_an_inaccessible_path_names_the_file(tmp_path: Path, init: Any) -> None:
    (tmp_path / "etc").write_text("no directory")
    with pytest.raises(ServiceError, match=r"cannot read .*kairos.agent.env: Not a directory"):
        Installation(init, tmp_path, is_live=True).install(SERVICE, now=True)
