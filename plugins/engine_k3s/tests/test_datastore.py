"""Snapshots, restores and the conversion to etcd, with the fake k3s."""

from __future__ import annotations

import asyncio
import errno
import json
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s.snapshots import delete_expiring_keys

from kairos_core import EngineError, EngineState, Role, SecretStr
from kairos_sdk.host.data_directory import DataDirectory
from kairos_sdk.service.supervisor import run_program
from kairos_testing.database_files import read_leases, write_database
from kairos_testing.datastores import check_datastore, check_move, datastore_of
from kairos_testing.machines import begun, joined, knows, reached

Make = Callable[[str], Any]
SERVER = "var/lib/rancher/k3s/server"

pytestmark = pytest.mark.system


def alter_k3s(machine: Any, case: str) -> None:
    """Add a branch of a shell `case` statement on the arguments to the machine's fake k3s."""
    program = machine.root / "usr/local/bin/k3s"
    program.write_text(program.read_text().replace("\n[ ", f'\ncase "$*" in {case} ;; esac\n[ ', 1))


async def cluster_uid(engine: Any, directory: Path) -> tuple[str, str]:
    """Wait until the master is ready, and return its kind of datastore and its cluster's UID."""
    await reached(engine, EngineState.READY)
    snapshot = await datastore_of(engine).snapshot(directory / "probe")
    shutil.rmtree(directory / "probe")
    return snapshot.kind, snapshot.cluster_uid


@pytest.mark.parametrize("role", [Role.MASTER, Role.CLUSTER_INIT])
async def test_the_k3s_datastore_passes_the_datastore_contract_tests(machine: Make, tmp_path: Path, role: Role) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=role)
    await check_datastore(engine, master.plan(role), tmp_path)
    assert len(list((master.root / SERVER).parent.glob("server.previous.until-*/db"))) == 2


@pytest.mark.thorough
async def test_the_snapshot_settings_of_k3s_do_not_affect_backups(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    settings = "etcd-s3: true\netcd-snapshot-dir: /nowhere\netcd-snapshot-restrictions: all\n"
    master.write({"etc/rancher/k3s/config.yaml": settings})
    engine, _ = await begun(master, role=Role.CLUSTER_INIT)
    await check_datastore(engine, master.plan(Role.CLUSTER_INIT), tmp_path)
    assert not (master.root / SERVER / "db/snapshots").exists()


@pytest.mark.parametrize("role", [Role.MASTER, pytest.param(Role.CLUSTER_INIT, marks=pytest.mark.thorough)])
async def test_a_masters_datastore_can_be_moved_to_a_worker(machine: Make, tmp_path: Path, role: Role) -> None:
    await check_move(machine, tmp_path, role)


async def test_a_restore_on_a_reinstalled_master_recovers_the_node_password_and_worker_token(
    machine: Make, tmp_path: Path
) -> None:
    master = machine("master")
    engine, plan = master.engine(), replace(master.plan(Role.MASTER), worker_token=SecretStr("for-workers"))
    await engine.apply(plan)
    before = await reached(engine, EngineState.READY)
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    await engine.remove()
    shutil.rmtree(master.root / "etc/rancher", ignore_errors=True)
    await engine.apply(await datastore_of(engine).restore(tmp_path / "backup", snapshot, master.plan(Role.MASTER)))
    assert (await reached(engine, EngineState.READY)).worker_token == before.worker_token


async def test_a_backup_has_the_worker_token_from_the_users_file(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    file = master.root / "etc/workers.token"
    master.write({"etc/workers.token": "for-workers\n"})
    engine, plan = master.engine(f"--agent-token-file={file}"), master.plan(Role.MASTER)
    (master.root / str(file.parent).lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
    (master.root / str(file.parent).lstrip("/")).symlink_to(file.parent)  # the engine looks below its root
    await engine.apply(plan)
    before = await reached(engine, EngineState.READY)
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    for successor in (engine, master.engine()):
        await engine.remove()
        file.unlink()
        await successor.apply(await datastore_of(successor).restore(tmp_path / "backup", snapshot, plan))
        assert (await reached(successor, EngineState.READY)).worker_token == before.worker_token


async def test_a_second_master_joins_after_the_conversion_to_etcd(machine: Make, tmp_path: Path) -> None:
    first = machine("first")
    engine, join = await begun(first, role=Role.MASTER)
    _, uid = await cluster_uid(engine, tmp_path)
    for _ in range(2):
        await datastore_of(engine).prepare_growth(first.plan(Role.CLUSTER_INIT))
    await engine.apply(first.plan(Role.MASTER))  # until the cluster has agreed on the new roles
    assert await cluster_uid(engine, tmp_path) == ("etcd", uid)
    await engine.apply(first.plan(Role.CLUSTER_INIT))
    await reached(engine, EngineState.READY)
    await knows(await joined(machine("second"), Role.HA, join), "first", "second")


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("rm {server}/db/state.db", "started an empty cluster"), ("echo out of memory; exit 1", "out of memory")],
    ids=["empty", "exit"],
)
async def test_a_failed_conversion_goes_back_to_sqlite(machine: Make, tmp_path: Path, fault: str, reason: str) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=Role.MASTER)
    before = await cluster_uid(engine, tmp_path)
    alter_k3s(master, f"*--cluster-init*) {fault.format(server=master.root / SERVER)}")
    with pytest.raises(EngineError, match=f"{reason}.* continues with SQLite"):
        await datastore_of(engine).prepare_growth(master.plan(Role.CLUSTER_INIT))
    assert await cluster_uid(engine, tmp_path) == before
    assert [path.name for path in (master.root / SERVER).parent.glob("server*")] == ["server"]


async def test_a_conversion_whose_last_step_fails_is_undone_before_k3s_starts(
    machine: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: DataDirectory) -> None:
        raise OSError(errno.EIO, "Input/output error")

    master = machine("master")
    engine, _ = await begun(master, role=Role.MASTER)
    monkeypatch.setattr(DataDirectory, "end_replacement", fail)
    with pytest.raises(EngineError, match="continues with SQLite"):
        await datastore_of(engine).prepare_growth(master.plan(Role.CLUSTER_INIT))
    assert (master.root / SERVER / "db/state.db").exists()
    assert [path.name for path in (master.root / SERVER).parent.glob("server*")] == ["server"]


@pytest.mark.parametrize("name", ["", "db", "db/etcd"], ids=["server", "db", "etcd"])
async def test_a_linked_directory_keeps_the_data_through_a_conversion_and_a_restore(
    machine: Make, tmp_path: Path, name: str
) -> None:
    master, disk = machine("master"), tmp_path / "disk"
    link = master.root / SERVER / name
    disk.mkdir()
    link.parent.mkdir(parents=True)
    link.symlink_to(disk)
    engine, _ = await begun(master, role=Role.MASTER)
    await datastore_of(engine).prepare_growth(master.plan(Role.CLUSTER_INIT))
    await engine.apply(master.plan(Role.CLUSTER_INIT))
    await reached(engine, EngineState.READY)
    assert await datastore_of(engine).check_restored() == ""
    await check_datastore(engine, master.plan(Role.CLUSTER_INIT), tmp_path)
    assert link.readlink() == disk
    assert (master.root / SERVER / "db/etcd/member/snap/db").resolve().is_relative_to(disk)
    service = await engine.service()
    assert set(disk.glob("*.until-*")) <= {Path(each).resolve() for each in service.set_aside_data()}
    await engine.remove()
    assert link.is_symlink()
    assert not list(disk.glob("*.until-*"))


async def test_a_k3s_whose_config_file_has_short_keys_is_backed_up_and_restored(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    data = master.root / "elsewhere"
    data.mkdir()
    seen = master.root / str(data).lstrip("/")  # the engine puts its root before all paths, and k3s does not
    seen.parent.mkdir(parents=True)
    seen.symlink_to(data)
    master.write({"etc/rancher/k3s/config.yaml": f"l: {tmp_path}/k3s.log\nd: {data}\ns: ''\n"})
    engine, _ = await begun(master, role=Role.CLUSTER_INIT)
    await check_datastore(engine, master.plan(Role.CLUSTER_INIT), tmp_path)


async def test_a_k3s_that_logs_to_a_file_is_restored_with_its_charts_and_snapshots(
    machine: Make, tmp_path: Path
) -> None:
    master = machine("master")
    files = {f"{SERVER}/static/charts/shop.tgz": "a chart", f"{SERVER}/my/snapshots/one": "a snapshot"}
    settings = f"log: {tmp_path}/k3s.log\netcd-snapshot-dir: /{SERVER}/my/snapshots\n"
    master.write({"etc/rancher/k3s/config.yaml": settings, **files})
    engine, _ = await begun(master, role=Role.CLUSTER_INIT)
    await check_datastore(engine, master.plan(Role.CLUSTER_INIT), tmp_path)
    assert {name: (master.root / name).read_text() for name in files} == files


async def test_a_snapshot_after_a_rotation_is_restored_with_the_new_token(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=Role.CLUSTER_INIT)
    before = await cluster_uid(engine, tmp_path)
    server = f"--server=https://127.0.0.1:{master.port}"
    await run_program(str(master.root / "usr/local/bin/k3s"), "token", "rotate", server, "--new-token=rotated")
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    plan = await datastore_of(engine).restore(tmp_path / "backup", snapshot, master.plan(Role.CLUSTER_INIT))
    await engine.apply(plan)
    assert await cluster_uid(engine, tmp_path) == before
    assert (master.root / SERVER / "token").read_text().endswith(":rotated\n")


async def test_a_snapshot_of_a_stopped_etcd_fails_and_leaves_no_files(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=Role.CLUSTER_INIT)
    await datastore_of(engine).stop_api()
    with pytest.raises(EngineError, match=f"cannot take a snapshot: etcd on port {master.etcd_port} did not send"):
        await datastore_of(engine).snapshot(tmp_path / "backup")
    assert not list((tmp_path / "backup").iterdir())


async def test_a_conversion_to_etcd_is_undone_after_a_power_cut(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=Role.MASTER)
    before, data, image = await cluster_uid(engine, tmp_path), (master.root / SERVER).parent, tmp_path / "image"
    alter_k3s(master, f"*--cluster-reset*) cp -a {data} {image}; exit 1")
    with pytest.raises(EngineError, match="could not restore"):
        await datastore_of(engine).prepare_growth(master.plan(Role.CLUSTER_INIT))
    await datastore_of(engine).stop_api()
    await asyncio.to_thread(shutil.rmtree, data)
    await asyncio.to_thread(image.rename, data)
    await engine.apply(master.plan(Role.MASTER))
    assert await cluster_uid(engine, tmp_path) == before


async def test_the_snapshot_of_an_external_database_unlocks_it_for_another_master(
    machine: Make, tmp_path: Path
) -> None:
    master, heir = machine("master"), machine("heir")
    engine, database = master.engine(), SecretStr(f"sqlite://{tmp_path}/external")
    await engine.apply(replace(master.plan(Role.MASTER), datastore=database))
    await reached(engine, EngineState.READY)
    await datastore_of(engine).check_growth()
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    assert snapshot.is_external
    assert await datastore_of(engine).final_snapshot(tmp_path / "final") == snapshot

    other = heir.engine()
    with pytest.raises(EngineError, match="this machine has no setting for it"):
        await datastore_of(other).restore(tmp_path / "backup", snapshot, heir.plan(Role.MASTER))
    plan = replace(heir.plan(Role.MASTER), datastore=database, cluster_token=None)
    await other.apply(await datastore_of(other).restore(tmp_path / "backup", snapshot, plan))
    await reached(other, EngineState.READY)
    assert await cluster_uid(other, tmp_path) == ("external", snapshot.cluster_uid)


async def test_a_restore_keeps_the_files_that_flags_name_and_brings_the_encryption_keys(
    machine: Make, tmp_path: Path
) -> None:
    master = machine("master")
    engine = master.engine(f"--kube-apiserver-arg=audit-policy-file=/{SERVER}/audit.yaml", "--secrets-encryption")
    policy, keys = master.root / SERVER / "audit.yaml", master.root / SERVER / "cred/encryption-config.json"
    await engine.apply(master.plan(Role.MASTER))
    await reached(engine, EngineState.READY)
    keys.parent.mkdir(exist_ok=True)
    policy.write_text("the policy")
    keys.write_text("the keys")
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    keys.unlink()
    await datastore_of(engine).restore(tmp_path / "backup", snapshot, master.plan(Role.MASTER))
    assert (policy.read_text(), keys.read_text()) == ("the policy", "the keys")


async def test_the_flags_of_a_restored_backup_are_no_change_of_the_cluster_that_it_replaces(
    machine: Make, tmp_path: Path
) -> None:
    flags = ("--secrets-encryption", "--service-cidr=10.99.0.0/16")
    old, new = machine("old"), machine("new")
    engine = old.engine(*flags)
    await engine.apply(old.plan(Role.MASTER))
    await reached(engine, EngineState.READY)
    snapshot = await datastore_of(engine).snapshot(tmp_path / "backup")
    await datastore_of(engine).stop_api()
    await begun(new)

    engine = new.engine(*flags)
    assert await engine.pending_changes(new.plan(Role.MASTER))
    plan = await datastore_of(engine).restore(tmp_path / "backup", snapshot, new.plan(Role.MASTER))
    assert not await engine.pending_changes(plan)


@pytest.mark.parametrize(
    ("before", "after"),
    [(Role.MASTER, Role.MASTER), (Role.MASTER, Role.CLUSTER_INIT), (Role.CLUSTER_INIT, Role.CLUSTER_INIT)],
)
async def test_a_restored_master_is_the_only_endpoint_of_the_api(
    machine: Make, tmp_path: Path, before: Role, after: Role
) -> None:
    old, new = machine("old"), machine("new")
    first, _ = await begun(old, role=before)
    snapshot = await datastore_of(first).snapshot(tmp_path / "backup")
    await first.remove()
    engine = new.engine("--node-external-ip=192.168.1.5")
    await engine.apply(await datastore_of(engine).restore(tmp_path / "backup", snapshot, new.plan(after)))
    await reached(engine, EngineState.READY)
    path = "/api/v1/namespaces/default/endpoints/kubernetes"
    _, found = await run_program(f"{new.root}/usr/local/bin/k3s", "kubectl", "get", "--raw", path)
    assert json.loads(found)["subsets"][0]["addresses"] == [{"ip": new.address}]


async def test_a_failed_conversion_names_a_known_bug_of_k3s(machine: Make) -> None:
    master = machine("master")
    engine, _ = await begun(master, role=Role.MASTER)
    alter_k3s(master, "--version) echo k3s version v1.32.5+k3s1; exit ;; *--cluster-init*) exit 1")
    with pytest.raises(EngineError, match=r"k3s#12478.*upgrade Kubernetes first\. The cluster continues"):
        await datastore_of(engine).prepare_growth(master.plan(Role.CLUSTER_INIT))


def test_keys_with_a_lifetime_are_deleted_before_a_conversion(tmp_path: Path) -> None:
    write_database(tmp_path / "state.db", "uid-1", "kept", leases={"expires": 15, "stays": 0})
    delete_expiring_keys(tmp_path / "state.db")
    assert read_leases(tmp_path / "state.db") == {"stays": 0}


@pytest.mark.parametrize(
    ("name", "is_node", "is_deleted"),
    [("worker", False, True), ("worker", True, False), ("spare", False, False)],
    ids=["rebuilt", "same-machine", "new-name"],
)
async def test_a_restore_deletes_only_the_password_that_a_lost_machine_had_for_the_masters_name(
    machine: Make, tmp_path: Path, name: str, is_node: bool, is_deleted: bool
) -> None:
    old, new = machine("old"), machine(name)
    first, join = await begun(old, role=Role.MASTER)
    second = await joined(new, Role.WORKER, join) if is_node else new.engine()
    await datastore_of(first).stop_api()
    with closing(sqlite3.connect(old.root / SERVER / "db/state.db")) as database, database:
        key = "/registry/secrets/kube-system/worker.node-password.k3s"
        database.execute("INSERT INTO kine (name, deleted, lease, value) VALUES (?, 0, 0, x'')", [key])
    snapshot = await datastore_of(first).final_snapshot(tmp_path / "backup")
    calls = tmp_path / "calls"
    calls.touch()
    alter_k3s(new, f'kubectl*delete*) echo "$@" >>{calls}; exit 1')  # a failure must not stop the restore

    await second.apply(await datastore_of(second).restore(tmp_path / "backup", snapshot, new.plan(Role.MASTER)))
    await reached(second, EngineState.READY)
    assert (f"delete secret {name}.node-password.k3s" in calls.read_text()) == is_deleted


async def test_a_snapshot_has_the_intact_token_if_the_token_file_is_damaged(machine: Make, tmp_path: Path) -> None:
    master = machine("master")
    engine, join = await begun(master, role=Role.MASTER)
    token = master.root / SERVER / "token"
    token.write_text(token.read_text()[:-5])
    await datastore_of(engine).snapshot(tmp_path / "snapshot")
    [saved] = (tmp_path / "snapshot").rglob("token")
    assert saved.read_text().strip() == join.token.get_secret_value()
