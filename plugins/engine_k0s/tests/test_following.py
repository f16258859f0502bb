"""A k0s worker follows its master to another address."""

from dataclasses import replace

import pytest

from kairos_core import EngineState, Join, Role
from kairos_testing.machines import begun, joined, reached


@pytest.mark.system
async def test_a_worker_is_restarted_only_when_its_master_has_another_address(machine):
    master, worker = machine("master"), machine("worker")
    _, join = await begun(master, role=Role.MASTER)
    engine = await joined(worker, Role.WORKER, join)
    pid, plan = worker.pid("k0sworker"), worker.plan(Role.WORKER, join)
    await engine.apply(plan)
    assert worker.pid("k0sworker") == pid
    await engine.apply(replace(plan, join=Join(f"https://localhost:{master.port}", join.token)))
    assert f"https://localhost:{master.port}" in (worker.root / "var/lib/k0s/kubelet.conf").read_text()
    assert worker.pid("k0sworker") != pid
    await reached(engine, EngineState.READY)
