"""A snapshot's files are checked by content, and a failure leaves none of them behind."""

import sqlite3
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import EngineError, Snapshot
from kairos_sdk.datastore import etcd, files
from kairos_sdk.datastore.bolt import BoltFile
from kairos_sdk.datastore.compatibility import check_restorable
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.datastore.stored_objects import restored_revision, uid_of
from kairos_testing.database_files import read_database, read_leases, write_database
from kairos_testing.datastores import check_datastore
from kairos_testing.engines import PLAN, FakeEngine

KINDS = pytest.mark.parametrize("kind", ["sqlite", "etcd"])


def database(directory: Path, kind: str, uid: str = "uid-1") -> Path:
    path = directory / ("state.db" if kind == "sqlite" else "db")
    write_database(path, uid, "x" * 20_000)
    return path


async def snapshot_of(source: Path, kind: str) -> Snapshot:
    async with SnapshotFiles.create(source.parent / "snapshot", kind) as snapshot:
        await snapshot.add_database(source)
        return await snapshot.finish("k3s", "v1.35.1+k3s1", "edge-7")


async def test_the_fake_engine_passes_the_datastore_contract_tests(tmp_path):
    engine = FakeEngine()
    await engine.apply(PLAN)
    engine.cluster.objects["pin"] = "1234"
    await check_datastore(engine, PLAN, tmp_path)
    assert engine.cluster.objects == {"pin": "1234"}


async def test_a_sqlite_snapshot_contains_the_write_ahead_log(tmp_path):
    source = database(tmp_path, "sqlite")
    with closing(sqlite3.connect(source, isolation_level=None)) as writer:
        writer.execute("PRAGMA journal_mode = WAL")
        writer.execute("UPDATE kine SET value = CAST('late' AS BLOB) WHERE name LIKE '%state'")
        await snapshot_of(source, "sqlite")
    assert read_database(tmp_path / "snapshot/sqlite.db") == "late"


@KINDS
@pytest.mark.parametrize("fault", ["no cluster", "truncated", "overwritten"])
async def test_no_snapshot_is_taken_of_a_damaged_database(tmp_path, kind, fault):
    source = database(tmp_path, kind, "" if fault == "no cluster" else "uid-1")
    content = source.read_bytes()
    changed = {"truncated": content[:-5000], "overwritten": content[:4200].ljust(len(content), b"\xff")}
    source.write_bytes(changed.get(fault, content))
    with pytest.raises(EngineError, match="cannot take a snapshot"):
        await snapshot_of(source, kind)
    assert list((tmp_path / "snapshot").iterdir()) == []


@KINDS
async def test_a_restored_datastore_continues_at_a_later_revision_with_the_same_data(tmp_path, kind):
    source = database(tmp_path, kind)
    snapshot = await SnapshotFiles.verified(tmp_path / "snapshot", await snapshot_of(source, kind))
    target, earliest = tmp_path / "restored" / source.name, restored_revision(0, time.time())
    await snapshot.export_data(target)
    assert read_database(target) == read_database(source)
    if kind == "etcd":
        assert etcd.cluster_uid(target) == "uid-1"
        with target.open("rb") as file:
            [entry] = BoltFile(file).entries(b"meta")
        assert etcd.REVISION.unpack(entry.value)[0] >= earliest
    else:
        with closing(sqlite3.connect(target)) as connection:
            assert connection.execute("SELECT MAX(id) FROM kine").fetchone()[0] >= earliest


async def test_a_restored_sqlite_datastore_has_no_lease_of_an_old_master(tmp_path):
    source, target = database(tmp_path, "sqlite"), tmp_path / "restored/state.db"
    with closing(sqlite3.connect(source)) as connection, connection:
        for name in ("/registry/masterleases/10.1.0.7", "/registry/leases/kube-node-lease/edge-7"):
            connection.execute("INSERT INTO kine (name, deleted, lease, value) VALUES (?, 0, 15, x'')", (name,))
    await (await SnapshotFiles.verified(tmp_path / "snapshot", await snapshot_of(source, "sqlite"))).export_data(target)
    with closing(sqlite3.connect(target)) as connection:
        leases = connection.execute("SELECT name FROM kine WHERE name LIKE '%leases%'").fetchall()
    assert leases == [("/registry/leases/kube-node-lease/edge-7",)]


async def test_a_restored_etcd_has_no_lease_of_an_old_master(tmp_path):
    source, target = tmp_path / "db", tmp_path / "restored/db"
    write_database(source, "uid-1", "/registry/masterleases/in-a-value", leases={"10.1.0.7": 15, "fd00::7": 0})
    await (await SnapshotFiles.verified(tmp_path / "snapshot", await snapshot_of(source, "etcd"))).export_data(target)
    assert (len(read_leases(source)), read_leases(target)) == (2, {})
    assert (read_database(target), etcd.cluster_uid(target)) == (read_database(source), "uid-1")


async def test_kine_can_watch_a_restored_datastore_from_its_current_revision(tmp_path):
    source, target = database(tmp_path, "sqlite"), tmp_path / "restored/state.db"
    await (await SnapshotFiles.verified(tmp_path / "snapshot", await snapshot_of(source, "sqlite"))).export_data(target)
    with closing(sqlite3.connect(target)) as connection:
        query = "SELECT (SELECT MAX(id) FROM kine) - prev_revision FROM kine WHERE name = 'compact_rev_key'"
        assert connection.execute(query).fetchall() == [(1,)]


def test_the_datastore_revision_after_a_restore_increases_even_with_a_wrong_clock():
    now = 1_800_000_000.0
    assert restored_revision(5, now + 60) > restored_revision(5, now) + 1_000_000
    assert restored_revision(10**15, 0.0) > 10**15


async def test_a_restore_is_refused_without_enough_disk_space(tmp_path, monkeypatch):
    snapshot = await snapshot_of(database(tmp_path, "etcd"), "etcd")
    monkeypatch.setattr(files, "SPARE_SPACE", 1 << 60)
    with pytest.raises(EngineError, match="MiB are free"), datastore_errors("restore this backup"):
        (await SnapshotFiles.verified(tmp_path / "snapshot", snapshot)).check_space(tmp_path / "new/data", copies=2)


def test_a_snapshot_on_a_full_disk_fails_with_a_disk_full_error(tmp_path):
    with pytest.raises(EngineError, match="the disk is full"), datastore_errors("take a snapshot"):
        etcd.copy_stopped(database(tmp_path, "etcd"), Path("/dev/full"))


def test_the_uid_is_read_from_a_protobuf_encoded_kubernetes_namespace():
    metadata = b"\x0a\x0bkube-system\x38\x80\x01\x2a\x05uid-1"
    namespace = b"\x0a%c%s" % (len(metadata), metadata)
    assert uid_of(b"k8s\0\x0a\x04\x0a\x02v1\x12%c%s" % (len(namespace), namespace)) == "uid-1"


@pytest.mark.parametrize(
    ("installed", "is_accepted"),
    [("v1.35.1+k3s2", True), ("v1.36.9+k3s1", True), ("v1.35.0+k3s1", False), ("v1.37.0", False), ("unknown", False)],
)
def test_a_restore_needs_the_same_version_or_an_upgrade_by_one_minor_version(installed, is_accepted):
    snapshot = Snapshot(engine="k3s", version="v1.35.1+k3s1", kind="etcd", cluster_uid="uid-1", node_name="edge-7")
    if is_accepted:
        check_restorable(snapshot, "k3s", installed)
        snapshot = replace(snapshot, engine="k0s")
    with pytest.raises(EngineError, match="the backup is from"):
        check_restorable(snapshot, "k3s", installed)
