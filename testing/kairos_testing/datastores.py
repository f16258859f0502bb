"""For authors of engines: checks of the `Datastore` interface. They raise AssertionError.

`check_datastore` needs only one master, and `engine_conformance` runs it for every engine that has a datastore.
`check_move` needs machines that are directories (see `machines`).
"""

from __future__ import annotations

import shutil
import stat
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.interfaces.datastore import Datastore, Snapshot
from kairos_core.model import EngineState, NodePlan, Role
from kairos_testing.engines import _ready
from kairos_testing.machines import EngineMachine, begun, joined, knows, reached


def datastore_of(engine: Engine) -> Datastore:
    """Return the datastore of an engine that must have one."""
    datastore = engine.datastore()
    assert datastore is not None, "the engine must have a datastore"
    return datastore


async def check_datastore(engine: Engine, plan: NodePlan, directory: Path, patience: float = 60.0) -> NodePlan:
    """Check that an engine can take and restore a snapshot, and that it rejects unsuitable snapshots.

    The engine must be a ready master. Returns the engine's configuration (`NodePlan`) after the restore.

    `directory` is for the snapshots. The master is ready again afterwards; each start may take `patience` seconds.
    """
    datastore = datastore_of(engine)
    before = await _ready(engine, patience)
    snapshot = await datastore.snapshot(directory / "first")
    assert snapshot.node_name == plan.node_name, f"a snapshot must name its master: {snapshot}"
    _check_files(directory / "first")
    await datastore.check(snapshot, plan, size=1)
    await _check_refusals(datastore, directory / "first", snapshot, plan)
    status = await engine.status()
    assert status.state is EngineState.READY, f"a snapshot or a refusal must not disturb the master: {status.message}"

    final = await datastore.final_snapshot(directory / "final")
    assert final == snapshot, f"a final snapshot must describe the same cluster: {final}"
    assert (await engine.status()).state is not EngineState.READY, "a final snapshot must stop the API server"
    _check_files(directory / "final")

    for _ in range(2):  # as after an interruption
        restored = await datastore.restore(
            directory / "final", final, replace(plan, cluster_token=None, worker_token=None)
        )
    await engine.apply(restored)
    after = await _ready(engine, patience)
    assert not (mismatch := await datastore.check_restored()), f"the restored master runs, but {mismatch}"
    assert after.join_token == before.join_token, "a restored cluster must keep its join token"
    assert await datastore.snapshot(directory / "restored") == snapshot, "a restore must start the same cluster"
    return restored


async def check_move(make: Callable[[str], EngineMachine], directory: Path, role: Role = Role.MASTER) -> None:
    """Check that a worker can become the master, and that another worker and the old master then join it."""
    old = make("old")
    new = make("new")
    other = make("other")
    first, join = await begun(old, role=role)
    second = await joined(new, Role.WORKER, join)
    worker = await joined(other, Role.WORKER, join)
    await datastore_of(first).stop_api()
    snapshot = await datastore_of(old.engine()).final_snapshot(directory / "moved")

    plan = await datastore_of(second).restore(directory / "moved", snapshot, new.plan(role))
    await second.apply(plan)
    status = await reached(second, EngineState.READY)
    moved = new.join(status)
    assert not (mismatch := await datastore_of(second).check_restored()), f"the new master runs, but {mismatch}"
    assert moved.token == join.token, "a restored cluster must keep its join token"
    found = await datastore_of(second).snapshot(directory / "restored")
    assert found.cluster_uid == snapshot.cluster_uid, "a restore must start the same cluster"

    moved = replace(moved, token=status.worker_token or moved.token)  # as a node chooses it for a worker
    await worker.apply(other.plan(Role.WORKER, moved))
    await reached(worker, EngineState.READY)
    await first.apply(old.plan(Role.WORKER, moved))
    await reached(first, EngineState.READY)
    await knows(second, "new", "old", "other")


def _check_files(directory: Path) -> None:
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700, "only its owner may open a snapshot's directory"
    for path in directory.iterdir():
        assert path.lstat().st_mode == stat.S_IFREG | 0o600, f"{path.name} must be a regular file with the mode 0600"


async def _check_refusals(datastore: Datastore, directory: Path, snapshot: Snapshot, plan: NodePlan) -> None:
    for foreign in (replace(snapshot, engine="other"), replace(snapshot, version="v99.0.0")):
        await _refused(datastore.check(foreign, plan), f"check() must refuse {foreign}")
        await _refused(datastore.restore(directory, foreign, plan), f"restore() must refuse {foreign}")
    await _refused(datastore.check(snapshot, plan, size=1 << 60), "check() must refuse a snapshot that does not fit")
    other = replace(snapshot, cluster_uid="other")
    await _refused(datastore.restore(directory, other, plan), "restore() must refuse the data of another cluster")
    for name in _names(directory):
        damaged = _with_half_of(name, directory)
        await _refused(datastore.restore(damaged, snapshot, plan), f"restore() must refuse a truncated {name}")
        shutil.rmtree(damaged)


def _names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir() if path.stat().st_size)


def _with_half_of(name: str, directory: Path) -> Path:
    copy = Path(shutil.copytree(directory, directory.with_name("damaged")))
    with (copy / name).open("r+b") as file:
        file.truncate(file.seek(0, 2) // 2)
    return copy


async def _refused(work: Awaitable[object], claim: str) -> None:
    try:
        await work
    except EngineError:
        return
    raise AssertionError(claim)
