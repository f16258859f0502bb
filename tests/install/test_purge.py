"""Deleting an agent's state, and nothing else."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from kairos_app.install.definition import AgentService
from kairos_app.install.installer import Installation
from kairos_app.install.purge import Leftovers, purge, remove_all, without_agent
from kairos_core.agent import state_directory
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.errors import EngineError, StoreError
from kairos_core.interfaces import Network, NetworkHost
from kairos_core.model import EngineState, PeerId
from kairos_core.runtime.signed_orders_driver import OrderFile
from kairos_core.trust.signed_orders import OrderBook
from kairos_testing.engines import PLAN, FakeEngine


@pytest.fixture
def state(tmp_path: Path) -> Path:
    """A state directory that an agent has used."""
    directory = tmp_path / "state"
    agent = StateDirectory(directory)
    agent.identity()
    agent.release()
    (directory / "ledger").mkdir()
    (directory / "ledger/entries").write_text("entries")
    for name in ("election-ab12-kairos.json", "voter-ab12-kairos", "vpn-kairos0.sock"):
        (directory / name).touch()
    return directory


def test_purge_deletes_all_files_of_the_agent_and_names_their_directories(state: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    run.mkdir()
    (run / "api.sock").touch()
    log = tmp_path / "kairos.log"
    log.touch()
    done = purge(state, run, (log,))
    assert [each for each in (state, run, log) if each.exists()] == []
    assert done == [f"removed {log}", f"removed {state}", f"removed {run}"]
    assert purge(state, run, (log,)) == []


def test_purge_says_once_what_it_has_deleted_in_a_directory_that_stays(state: Path, tmp_path: Path) -> None:
    (state / "notes.txt").touch()
    kept = f"kept {state}: it contains files that Kairos did not create"
    assert purge(state, tmp_path / "run") == [f"removed the agent's files in {state}", kept]
    assert purge(state, tmp_path / "run") == [kept]


def test_purge_keeps_files_whose_names_only_resemble_agent_files(state: Path, tmp_path: Path) -> None:
    key = PeerId(bytes(32))
    assert OrderFile(state, OrderBook(key, bytes(range(32)))).save([b"an order"])
    assert OrderFile(state, OrderBook(key, bytes(range(32)), token_key=key)).save([b"an order"])
    ours = (
        "roll-00010203",
        ".orders-00010203.0123456789ab",
        "left",
        "firewall",
        "dht-nodes",
        "kubevip-manifest-ab.yaml",
    )
    theirs = ["orders-2025.csv", "roll-call"]
    for name in (*ours, "shares-in-use", *theirs):
        (state / name).touch()
    purge(state, tmp_path / "run")
    assert sorted(path.name for path in state.iterdir()) == theirs


def test_purge_deletes_the_backups_of_volumes_but_no_volume_in_the_same_directory(state: Path, tmp_path: Path) -> None:
    for name in ("holder", "restic", "database"):
        (state / "volumes" / name).mkdir(parents=True)
    purge(state, tmp_path / "run")
    assert [path.name for path in state.rglob("*")] == ["volumes", "database"]
    (state / "volumes/database").rmdir()
    purge(state, tmp_path / "run")
    assert not state.exists()


def test_purge_keeps_unrelated_files(state: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    run.mkdir()
    (run / "bridge-1").mkdir()
    (state / "photos").mkdir()
    done = purge(state, run)
    assert [path.name for path in state.iterdir()] == ["photos"]
    assert [path.name for path in run.iterdir()] == ["bridge-1"]
    assert done[-1] == f"kept {state}: it contains files that Kairos did not create"


def test_the_state_directory_cannot_be_locked_while_an_agent_runs(state: Path, tmp_path: Path) -> None:
    running = StateDirectory(state)
    with pytest.raises(StoreError, match="in use by another agent"), without_agent(state):
        pass
    running.release()
    with without_agent(state), without_agent(tmp_path / "nothing"):
        assert not (tmp_path / "nothing").exists()


class _Stuck(FakeEngine):
    """An engine whose removal fails the first time."""

    is_stuck = True

    async def remove(self) -> None:
        if self.is_stuck:
            self.is_stuck = False
            raise EngineError("cannot delete /var/lib/kubelet: Device or resource busy.")
        await super().remove()


async def test_a_full_removal_deletes_the_agent_service_and_kubernetes_and_all_state(
    state: Path, tmp_path: Path, init: Any
) -> None:
    root, run = tmp_path / "root", tmp_path / "run"
    installation, engine = Installation(init, root, is_live=True), FakeEngine()
    installation.install(AgentService(("/opt/kairos/bin/kairos",)), now=True)
    await engine.apply(PLAN)
    remains = Leftovers(installation, engine, state, run)
    done = await remove_all(remains)
    assert done[:2] == ["stopped the agent", "removed Kubernetes and its data"]
    assert f"removed {state}" in done
    assert done[-1].startswith(f"removed {root}/etc/")
    assert (await engine.status()).state is EngineState.ABSENT
    assert [path for path in root.rglob("*") if not path.is_dir()] == []
    assert not init.running
    assert await remove_all(remains) == []


class _Remembering(Network):
    """A network that needs its file in the state directory in order to clean up."""

    removed = False

    def attach(self, host: NetworkHost) -> Any:
        raise NotImplementedError

    async def remove(self, state_directory: Path) -> None:
        self.removed = (state_directory / "vpn-kairos0.sock").exists()


async def test_purge_removes_network_interfaces_before_the_state_directory(state: Path, tmp_path: Path) -> None:
    network = _Remembering()
    await remove_all(Leftovers(None, None, state, tmp_path / "run", networks=(network,)))
    assert network.removed
    assert not state.exists()


async def test_purge_removes_jobs_while_their_state_exists(state: Path, tmp_path: Path) -> None:
    remains = Leftovers(
        None, None, state, tmp_path / "run", remove_jobs=lambda: [(state / "ledger/entries").read_text()]
    )
    assert (await remove_all(remains))[0] == "entries"


async def test_a_failed_purge_can_be_repeated(state: Path, tmp_path: Path, init: Any) -> None:
    engine = _Stuck()
    await engine.apply(PLAN)
    remains = Leftovers(Installation(init, tmp_path / "root", is_live=True), engine, state, tmp_path / "run")
    with pytest.raises(EngineError, match="busy"):
        await remove_all(remains)
    assert (state / "identity").exists()
    await remove_all(remains)
    assert not state.exists()


async def test_purge_keeps_kubernetes_while_a_manually_started_agent_runs(state: Path, tmp_path: Path) -> None:
    engine = FakeEngine()
    await engine.apply(PLAN)
    running = StateDirectory(state)
    with pytest.raises(StoreError, match="in use by another agent"):
        await remove_all(Leftovers(None, engine, state, tmp_path / "run"))
    assert (await engine.status()).state is not EngineState.ABSENT
    running.release()


def test_purge_knows_every_documented_file_of_the_state_directory(tmp_path: Path) -> None:
    documented = re.findall(r"^([a-z][\w<>/-]+)  ", state_directory.__doc__, flags=re.MULTILINE)
    assert len(documented) > 10
    for name in documented:
        path = tmp_path / name.replace("<cluster>", "0123abcd-kairos.json").replace("<network>", "0123abcd")
        if name.endswith("/"):
            path.mkdir()
        else:
            path.touch()
    purge(tmp_path, tmp_path / "run")
    assert not tmp_path.exists()
