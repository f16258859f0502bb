"""The checks in `machines` pass a correct fake engine and catch each injected fault."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kairos_core.model import EngineState, EngineStatus, Role
from kairos_core.settings import SecretStr
from kairos_testing.machines import (
    EngineMachine,
    begun,
    check_adoption,
    check_cluster,
    check_crash_recovery,
    check_kubeconfig,
    check_removal,
    check_secrets,
    check_unknown_flag,
    formed,
    in_directories,
    joined,
    machines,
    reached,
)

OWN = "etc/fake.conf"  # a file that the fake engine writes where there is none
SECRET = "my-own-secret"

Make = Callable[..., Any]  # a Machine of conftest.py


async def test_a_correct_engine_passes_all_machine_checks(make: Make) -> None:
    first, second = await check_cluster(make)
    assert first.join_token == second.join_token
    await check_adoption(make("adopts"))
    await check_crash_recovery(make("revives"))
    await check_kubeconfig(make("writes"))
    await check_unknown_flag(make("says"), "unknown flag")
    await check_removal(make("goes"), {OWN: "theirs"}, meanwhile={"etc/other": "b"}, left=[])
    await check_removal(make("goes too"), {}, meanwhile={}, left=[])


async def test_conformance_check_rejects_a_master_that_reports_too_few_nodes(make: Make) -> None:
    with pytest.raises(AssertionError, match=r"the nodes .'first',., not"):
        await check_cluster(lambda name: make(name, "sees itself alone"))


@pytest.mark.parametrize(
    ("fault", "what"),
    [("restarts what runs", "must not restart"), ("another cluster each time", "must not start another cluster")],
)
async def test_the_conformance_check_requires_an_engine_to_take_over_a_running_kubernetes(
    make: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_adoption(make("a", fault))


@pytest.mark.parametrize(
    ("fault", "what"),
    [
        ("hides a crash", "the engine is ready, not failed"),
        ("stays dead", "the engine is failed, not ready: it has ended"),
        ("never died", "as a new process"),
        ("another cluster each time", "as the same cluster"),
    ],
)
async def test_conformance_check_rejects_an_engine_that_mishandles_a_crash(make: Make, fault: str, what: str) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_crash_recovery(make("a", fault))


@pytest.mark.parametrize(
    ("fault", "what"),
    [("names itself", "must name https://localhost:6443"), ("needs a file", "must need no other file")],
)
async def test_conformance_check_rejects_a_kubeconfig_that_other_machines_cannot_use(
    make: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_kubeconfig(make("a", fault))


async def test_conformance_check_rejects_a_status_that_hides_the_kubernetes_error(make: Make) -> None:
    with pytest.raises(AssertionError, match="quote the error of Kubernetes: it has ended"):
        await check_unknown_flag(make("a", "says nothing"), "unknown flag")


@pytest.mark.parametrize("fault", ["leaves a file", "takes what is not its own"])
async def test_conformance_check_rejects_an_uninstall_that_deletes_the_wrong_files(make: Make, fault: str) -> None:
    before = {OWN: "theirs"} if fault.startswith("takes") else {}
    with pytest.raises(AssertionError, match="must delete exactly the files"):
        await check_removal(make("a", fault), before, meanwhile={}, left=[])


async def test_conformance_check_rejects_an_uninstall_that_changes_other_files_or_leaves_processes(make: Make) -> None:
    with pytest.raises(AssertionError, match=f"{OWN} must be unchanged"):
        await check_removal(make("a", "spoils what is not its own"), {OWN: "theirs"}, meanwhile={}, left=[])
    runs_on = make("b")
    runs_on.process.pid = os.getpid()
    with pytest.raises(AssertionError, match="nothing must run"):
        await check_removal(runs_on, {}, meanwhile={}, left=[])


async def test_the_cluster_helper_joins_a_master_and_a_worker_to_the_first_master(make: Make) -> None:
    trio, engines, join = await formed(make)
    assert [machine.name for machine in trio] == ["first", "second", "worker"]
    assert (await engines[0].status()).nodes == ("first", "second", "worker")
    assert [engine.plan.join for engine in engines] == [None, join, join]


async def test_the_start_and_join_helpers_return_ready_engines(make: Make) -> None:
    first, other = make("first"), make("other")
    engine, join = await begun(first, "--a", role=Role.MASTER)
    joining = await joined(other, Role.WORKER, join, "--b")
    assert (engine.arguments, engine.plan.role) == (("--a",), Role.MASTER)
    assert (joining.arguments, joining.plan.role, joining.plan.join) == (("--b",), Role.WORKER, join)
    assert (await joining.status()).state is EngineState.READY


def test_machines_have_directories_and_addresses_of_their_own(make: Make, tmp_path: Path) -> None:
    installed = []
    add = in_directories(tmp_path, type(make("a")), lambda directory, root: installed.append((directory, root)))
    one, two = add("one"), add("two")
    assert (one.root, two.root) == (tmp_path / "one", tmp_path / "two")
    assert (one.address, two.address) == ("127.0.0.1", "127.0.0.2")
    assert installed == [(each.root / "usr/local/bin", each.root) for each in (one, two)]


async def test_the_engines_of_all_machines_are_removed_on_exit(make: Make) -> None:
    async with machines(make) as add:
        made = [add("one"), add("two")]
        await made[0].engine().apply(made[0].plan(Role.MASTER))
        assert [each.process.removals for each in made] == [0, 0]
    assert [each.process.removals for each in made] == [1, 1]


async def test_a_timeout_names_the_actual_and_the_expected_engine_state(make: Make) -> None:
    with pytest.raises(AssertionError, match="the engine is absent, not ready"):
        await reached(make("a").engine(), EngineState.READY)


@pytest.fixture
def with_files(make: Make) -> Any:
    """A machine whose service is this process, with a key and a token in files."""
    machine = make("a")
    files = {"run/kairos/fake.pid": f"{os.getpid()} ()", "key": "PRIVATE KEY", "env": f"a {SECRET} c"}
    machine.write(files)
    for name in files:
        (machine.root / name).chmod(0o600)
    machine.process.pid = os.getpid()
    return machine


def test_the_secrets_check_requires_mode_0600_for_files_with_secrets(with_files: Any) -> None:
    assert check_secrets(with_files, SECRET) == {"key", "env"}
    (with_files.root / "env").chmod(0o640)
    with pytest.raises(AssertionError, match=r"env holds a secret, and has the mode 0640"):
        check_secrets(with_files, SECRET)


def test_the_secrets_check_detects_a_secret_in_process_arguments(with_files: Any) -> None:
    with pytest.raises(AssertionError, match="arguments must hold no secret"):
        check_secrets(with_files, Path("/proc/self/cmdline").read_text().partition("\0")[0])


def test_a_test_machine_provides_its_process_ids_and_its_join_token(make: Make) -> None:
    machine = make("a")
    machine.write({"run/kairos/fake.pid": f"{os.getpid()} (python) S", "run/kairos/other.pid": "1 (init) S"})
    assert EngineMachine.pid(machine) == os.getpid()
    assert EngineMachine.pid(machine, "other") == 1
    token = SecretStr("t")
    assert machine.join(EngineStatus(EngineState.READY, join_token=token)).token is token
    assert machine.join(EngineStatus(EngineState.READY, join_token=token)).server.endswith(f":{machine.port}")
