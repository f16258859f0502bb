"""A k0s worker follows its master to another address."""

from dataclasses import replace

import pytest

from kairos_core import EngineState, Join, Role
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_testing.database_files import write_database
from kairos_testing.machines import begun, joined, reached


@pytest.mark.system
async def test_a_worker_is_restarted_only_when_its_masters_address_changes(machine):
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


@pytest.mark.system
async def test_a_restored_master_does_not_fetch_kubelet_settings_from_the_lost_master(machine, tmp_path):
    _, join = await begun(machine("master"), role=Role.MASTER)
    worker = machine("worker")
    engine, program = await joined(worker, Role.WORKER, join), worker.root / "usr/local/bin/k0s"
    restore = '[ "$1" = restore ] && exec mkdir -p "${2#*=}/etcd/member"'  # the fake has no etcd
    program.write_text(program.read_text().replace("\nexec ", f"\n{restore}\nexec "))
    write_database(tmp_path / "db", "uid-1", "")
    async with SnapshotFiles.create(tmp_path / "backup", "etcd") as files:
        await files.add_database(tmp_path / "db")
        files.add_keys(tmp_path / "master/var/lib/k0s/pki", ("ca.crt", "ca.key"))
        snapshot = await files.finish("k0s", await engine.installed(), "master")
    await engine.datastore().restore(tmp_path / "backup", snapshot, worker.plan(Role.MASTER))
    assert f"https://{worker.address}:" in (worker.root / "var/lib/k0s/kubelet.conf").read_text()
