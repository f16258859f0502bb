"""A k0s worker follows its master to another address."""

from dataclasses import replace

import pytest
from kairos_engine_k0s.former_cluster import CNI_CONFIG

from kairos_core import EngineError, EngineState, Join, Role, SecretStr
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
async def test_a_master_creates_a_new_cluster_with_new_keys_and_keeps_the_old_ones(machine):
    master = machine("master")
    engine, _ = await begun(master, role=Role.MASTER)
    data = master.root / "var/lib/k0s"
    old_key = (data / "pki/ca.key").read_text()
    for _ in range(2):
        await engine.apply(replace(master.plan(Role.MASTER), new_cluster="kairos-2"))
        await reached(engine, EngineState.READY)
    assert (data / "pki/ca.key").read_text() != old_key
    assert [each.read_text() for each in data.glob("pki.until-*/ca.key")] == [old_key]


@pytest.mark.system
async def test_a_master_that_rejoins_after_a_restore_keeps_the_network_of_its_pods(machine):
    first, join = await begun(machine("first"), role=Role.CLUSTER_INIT)
    second = machine("second")
    engine = await joined(second, Role.HA, join)
    network = second.root / CNI_CONFIG.lstrip("/")
    network.parent.mkdir(parents=True, exist_ok=True)
    network.touch()
    await first.expel("second")  # like a restored etcd, it then lacks this member
    await engine.apply(replace(second.plan(Role.HA, join), new_cluster="kairos-1/x1"))
    await reached(engine, EngineState.READY)
    assert len(list(second.root.glob("var/lib/k0s/etcd.until-*"))) == 1
    assert network.exists()


@pytest.mark.system
async def test_the_snapshot_of_an_external_database_gives_another_master_the_clusters_keys(machine, tmp_path):
    master, heir = machine("master"), machine("heir")
    engine, other, database = master.engine(), heir.engine(), SecretStr(f"sqlite://{tmp_path}/external")
    await engine.apply(replace(master.plan(Role.MASTER), datastore=database))
    await reached(engine, EngineState.READY)
    snapshot = await engine.datastore().snapshot(tmp_path / "backup")
    assert snapshot.is_external
    assert await engine.datastore().final_snapshot(tmp_path / "final") == snapshot

    with pytest.raises(EngineError, match="this machine has no setting for it"):
        await other.datastore().restore(tmp_path / "backup", snapshot, heir.plan(Role.MASTER))
    plan = replace(heir.plan(Role.MASTER), datastore=database)
    plan = await other.datastore().restore(tmp_path / "backup", snapshot, plan)
    key = "var/lib/k0s/pki/ca.key"
    assert (heir.root / key).read_text() == (master.root / key).read_text()
    await other.apply(plan)
    await reached(other, EngineState.READY)
    assert (await other.datastore().snapshot(tmp_path / "again")).cluster_uid == snapshot.cluster_uid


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
    (tmp_path / "disk/member/old").mkdir(parents=True)
    (worker.root / "var/lib/k0s/etcd").symlink_to(tmp_path / "disk")
    await engine.datastore().restore(tmp_path / "backup", snapshot, worker.plan(Role.MASTER))
    assert list((tmp_path / "disk/member").iterdir()) == []
    assert [each.resolve().parents[2].name for each in worker.root.glob("var/lib/k0s/etcd.until-*/member/old")] == [
        "disk"
    ]
    assert f"https://{worker.address}:" in (worker.root / "var/lib/k0s/kubelet.conf").read_text()
