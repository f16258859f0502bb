"""Copies backups from real holders into a real directory, and reads them back as a restore does."""

import asyncio
import hashlib
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from kairos_volumes.cli.outside_copy import is_outside_copy
from kairos_volumes.cli.restoring import restore
from kairos_volumes.offsite import copying, writer
from kairos_volumes.offsite.copying import Outcome
from kairos_volumes.restic import release
from kairos_volumes.topics import HEALTH, OFFSITE, REPORTS
from kairos_volumes.volume import Report

from kairos_core import ControlError, SecretStr, TransportError
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite import writer_queue
from kairos_sdk.offsite.index import Index, IndexKey, write_index
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import DAY, HOUR
from plugins.volumes.tests.copied_site import KEY, read_back, world
from plugins.volumes.tests.records import identity
from tests.virtual_clock import virtual_clock

pytestmark = pytest.mark.integration

__all__ = ["world"]


async def test_only_missing_files_are_uploaded_also_after_a_failed_run(world):
    first = await world.back_up(b"a", b"b")
    await world.copy()
    assert sorted(world.store.uploads) == [b"a", b"b"]
    indexes = world.indexes()
    assert await world.copy() == Outcome(copied={"default/db": world.site.now})
    assert (world.store.uploads, world.indexes()) == ([], indexes)

    second = await world.back_up(b"a", b"c", b"d", after=DAY)
    world.store.refused = [max(b"c", b"d", key=lambda each: hashlib.sha256(each).digest())]
    for _ in range(4):
        assert (await world.copy()).failed == {"default/db": "the bucket is full"}
    assert await world.copied() == [first]
    world.store.refused, refused = (), world.store.refused
    assert not (await world.copy()).failed
    assert (world.store.uploads, await world.copied()) == (refused, [second, first])


async def test_a_file_is_deleted_only_when_no_retained_index_names_it(world):
    await world.back_up(b"shared", b"old")
    await world.copy()
    note = world.file(b"old").with_name("note.txt")
    note.write_text("not from Kairos")
    newest = await world.back_up(b"shared", b"new")
    for _ in range(3):
        assert b"old" in world.packs()
        await world.copy()
    assert world.packs() == {b"shared", b"new", b"not from Kairos"}
    assert await world.copied() == [newest]
    assert len(world.indexes()) == 3


async def test_nothing_is_deleted_with_keep_all(world):
    await world.back_up(b"old")
    await world.copy(keep_all=True)
    await world.replace_often(keep_all=True)
    assert b"old" in world.packs()
    assert len(await world.copied()) == len(world.indexes()) == 4


async def test_a_new_cluster_with_the_same_file_leaves_the_copy_of_the_lost_one_alone(world):
    await world.back_up(b"old")
    await world.copy()
    before = set(world.nas.rglob("*"))
    world.site.uid = "another"
    await world.replace_often()
    assert {file for file in world.nas.rglob("*") if "cluster-one" in file.parts} == before


async def test_a_rebuilt_cluster_neither_expires_nor_forgets_the_backups_of_the_old_one(world, monkeypatch):
    await world.back_up(b"old")
    await world.copy()
    before = await world.store.files("cluster-one")
    monkeypatch.setattr(world.site.master, "network_secret", lambda purpose: b"of another token")
    await world.replace_often()
    assert list(world.nas.glob("cluster-one_*/volumes/*"))
    world.forget(older_than=-1)
    await world.copy()
    assert not list(world.nas.glob("cluster-one_*/volumes/*"))
    assert await world.store.files("cluster-one") == before


async def test_a_deleted_claim_and_an_offline_holder_delete_nothing(world):
    world.assign("other")
    digests = {await world.back_up(b"db"), await world.back_up(b"other", name="other")}
    await world.copy()
    world.site.delete("other")
    await world.back_up(b"new", after=100 * DAY)
    world.holder.set_online(False)
    for _ in range(4):
        assert "no online machine has its backup" in (await world.copy()).failed["default/db"]
    assert (set(await world.copied()), world.packs()) == (digests, {b"db", b"other"})


async def test_the_last_claim_is_forgotten_after_its_deletion_even_in_a_full_bucket(world):
    await world.back_up(b"old")
    await world.copy()
    world.site.delete()
    assert [(each.claim, each.until) for each in (await world.copy()).claims] == [("default/db", 0)]
    world.forget()
    world.store.is_full = True
    with pytest.raises(OperationError, match="full"):
        await world.copy()
    assert not list(world.nas.glob("*/volumes/*"))
    world.store.is_full = False
    outcome = await world.copy()
    assert (outcome.claims, outcome.damaged, await world.copied()) == ([], {}, [])


async def test_forgetting_old_backups_spares_newer_ones_and_other_claims(world):
    world.assign("other")
    other = await world.back_up(b"other", name="other")
    await world.back_up(b"shared", b"old")
    await world.copy()
    newer = await world.back_up(b"shared", b"new", after=2 * DAY)
    await world.copy()
    world.forget(older_than=DAY)
    assert not (await world.copy()).damaged
    assert (set(await world.copied()), world.packs()) == ({other, newer}, {b"other", b"shared", b"new"})


async def test_forgetting_old_backups_spares_an_interrupted_upload(world):
    await world.back_up(b"old")
    await world.copy()
    await world.back_up(b"a", b"b")
    world.store.refused = [max(b"a", b"b", key=lambda each: hashlib.sha256(each).digest())]
    await world.copy()
    refused = world.store.refused
    world.store.refused = ()
    world.forget(older_than=DAY)
    await world.copy()
    assert world.store.uploads == refused


async def test_an_order_with_a_wrong_time_does_not_affect_later_backups(world):
    await world.back_up(b"old")
    await world.copy()
    world.forget(older_than=-100 * DAY)
    await world.copy()
    assert not world.packs(), "the holder still has that backup, but it must not return"
    newest = await world.back_up(b"new")
    for _ in range(2):
        await world.copy()
    assert (await world.copied(), world.packs()) == ([newest], {b"new"})


async def test_a_backup_that_only_looks_old_is_not_forgotten(world):
    world.node.skew = -100 * DAY
    digest = await world.back_up()
    await world.copy()
    world.forget(older_than=2 * DAY)
    await world.copy()
    assert await world.copied() == [digest]


async def test_an_order_for_the_empty_cluster_before_a_restore_deletes_nothing_after_it(world):
    digest = await world.back_up(b"old")
    await world.copy()
    world.site.uid = "empty"
    world.forget()
    world.site.forget(world.site.now)
    world.site.uid = "one"
    await world.copy()
    assert (await world.copied(), world.packs()) == ([digest], {b"old"})


async def test_an_order_is_ignored_with_keep_all_and_also_afterwards(world):
    digest = await world.back_up(b"old")
    await world.copy(keep_all=True)
    world.forget()
    await world.copy(keep_all=True)
    await world.copy()
    assert (await world.copied(), world.packs()) == ([digest], {b"old"})


async def test_an_emptied_destination_gets_everything_again(world):
    digest = await world.back_up(b"a", b"b")
    await world.copy()
    for pattern in ("*/volumes", "*"):
        [directory] = world.nas.glob(pattern)
        shutil.rmtree(directory)
        assert not (await world.copy()).damaged
        assert (await world.copied(), world.packs()) == ([digest], {b"a", b"b"})


async def test_files_that_cannot_be_downloaded_are_reported_and_only_delay_the_expiry(world):
    await world.back_up(b"old")
    await world.copy()
    world.store.archived = ["/volumes/default/"]
    newest = await world.back_up(b"new", after=60)
    assert "archive tier" in (await world.copy(check=True)).unreadable
    assert await world.copied() == [newest]
    world.store.archived = ()
    for _ in range(3):
        assert not (await world.copy(check=True)).unreadable
    assert world.packs() == {b"new"}


async def test_a_run_continues_after_the_holder_has_gone_offline_in_the_middle(world, monkeypatch):
    first = await world.back_up(b"old")
    await world.copy()
    contents = [b"a", b"b", b"c", b"d", b"e"]
    second = await world.back_up(*contents)
    put = world.store.put

    async def break_stream(stream, request):
        raise TransportError("the connection is lost")

    async def put_and_lose_holder(*arguments, **options):
        world.holder.set_online(False)
        patch.setattr(world.holder, "handle", break_stream)
        return await put(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(world.store, "put", put_and_lose_holder)
        assert "cannot fetch" in (await world.copy()).failed["default/db"]
    uploaded = list(world.store.uploads)
    for _ in range(4):
        await world.copy()
    assert (await world.copied(), world.packs()) == ([first], {b"old", *uploaded})
    world.holder.set_online(True)
    await world.copy()
    assert (sorted(uploaded + world.store.uploads), await world.copied()) == (contents, [second])


async def test_an_excluded_claim_is_not_copied(world):
    await world.back_up()
    world.site.volumes["default/db"]["mode"] = "no"
    assert await world.copy() == Outcome()
    assert not list(world.nas.iterdir())


async def test_the_files_of_an_index_with_another_key_are_never_deleted(world):
    await world.back_up(b"old")
    await world.copy(key=IndexKey.derive(identity(9), b"t" * 16))
    await world.replace_often()
    await world.replace_often()
    assert b"old" in world.packs()
    assert len(await world.copied()) == 1


async def test_a_forged_index_is_reported_and_stops_all_deletion(world):
    await world.back_up(b"old")
    await world.copy()
    forged = world.indexes()[0].with_name("999999999999.json")
    forged.write_bytes(world.indexes()[0].read_bytes())
    await world.replace_often()
    assert (await world.copy()).invalid_index.endswith(forged.name)
    assert b"old" in world.packs()


async def test_damage_is_repaired_while_a_holder_has_the_file_and_is_reported_otherwise(world, monkeypatch):
    await world.back_up(b"a", b"b")
    await world.copy()
    monkeypatch.setattr(copying.secrets, "choice", lambda names: next(it for it in names if it.endswith(rotten.name)))
    rotten = world.file(b"a")
    rotten.write_bytes(b"x")
    world.file(b"b").unlink()
    world.holder.set_online(False)
    assert (await world.copy(check=True)).damaged == {"default/db": 2}
    world.holder.set_online(True)
    assert not (await world.copy()).damaged
    assert world.packs() == {b"a", b"b"}


async def test_the_claims_of_a_pod_keep_a_common_freeze_while_one_of_them_fails(world):
    for name in ("db", "log"):
        world.assign(name, freeze_group="pod")
    common = {await world.back_up(name=name, group="first") for name in ("db", "log")}
    await world.copy()
    newer = await world.back_up(name="db", group="second")
    await world.back_up(b"large", name="log", group="second")
    world.store.refused = [b"large"]
    assert list((await world.copy()).failed) == ["default/log"]
    assert set(await world.copied()) == {*common, newer}


async def test_a_small_volume_is_in_an_index_before_a_large_one_is_uploaded(world, monkeypatch):
    monkeypatch.setattr(copying, "LONG_UPLOAD", 1000)
    small = await world.back_up(b"small")
    for name, size in (("album", 10), ("archive", 100_000)):
        world.assign(name, freeze_group="pod")
        await world.back_up(bytes(size), name=name, size=size, group="freeze")
    put = world.store.put
    restorable = []

    async def look_and_put(name, source, **options):
        if source.stat().st_size == 100_000:
            restorable.extend(await world.copied())
        return await put(name, source, **options)

    monkeypatch.setattr(world.store, "put", look_and_put)
    assert (await world.copy()).coverage == (world.site.now - 2 * HOUR, 0)
    assert (restorable, len(await world.copied())) == ([small], 3)


async def test_a_backup_for_a_former_operator_key_does_not_count(world):
    await world.back_up()
    world.site.master.operator = identity(9).peer_id
    outcome = await world.copy()
    assert (outcome.coverage.lacking, "former operator key" in outcome.failed["default/db"]) == (1, True)
    await world.back_up(recipient=identity(9).peer_id)
    outcome = await world.copy()
    assert (outcome.coverage, outcome.failed) == ((world.site.now, 0), {})


async def test_a_backup_of_the_objects_keeps_the_volume_of_its_time(world):
    first = await world.back_up()
    await world.copy()
    content = {"backups": [{"time": world.site.now + 30, "scope": ""}]}
    index = Index(cluster_uid="one", kind="datastore", time=1, files={}, content=content)
    await write_index(world.store, index, KEY, None)
    await world.replace_often()
    assert (await world.copied())[1:] == [first]


async def test_the_writer_copies_an_ordered_backup_at_once_and_a_scheduled_one_after_a_pause(world):
    master = world.site.master
    settings = OffsiteSettings(destination=str(world.nas), salt=KEY.salt.hex(), index_key=SecretStr(KEY.secret.hex()))

    async def back_up(content, order):
        await world.back_up(content)
        world.node.publish(REPORTS, {"uid-db": Report(time=world.site.now, order=order).to_json(9)})
        master.publish(HEALTH, {"count": world.site.now})  # a change that this machine notices
        await asyncio.sleep(10)

    with virtual_clock():
        task = asyncio.create_task(writer.Writer(master.parts, settings).run())
        try:
            await back_up(b"first", "")
            await back_up(b"ordered", "one")
            await back_up(b"scheduled", "one")
            assert world.packs() == {b"first", b"ordered"}
            await asyncio.sleep(writer.SPACING)
            assert b"scheduled" in world.packs()

            shutil.rmtree(world.nas / "cluster-one")  # as below an unmounted disk
            await back_up(b"last", "two")
            assert "Mount its disk" in master.published(OFFSITE)[master.peer]["error"]
            assert not list(world.nas.iterdir())
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


async def test_a_restore_accepts_only_files_that_a_valid_index_names(world):
    await world.back_up(b"old", after=DAY)
    await world.copy()
    await world.back_up(b"new", after=DAY)
    await world.copy()
    assert b"new" in await asyncio.to_thread(read_back, world.nas)

    world.file(b"new").write_bytes(b"bad")
    with pytest.raises(
        ControlError, match=r"is damaged\. To use the backup before it: kairos volume restore .* --from"
    ):
        await asyncio.to_thread(read_back, world.nas)

    for file in world.indexes():
        file.unlink()
    assert is_outside_copy(world.nas), "it must not pass for an export, which has no index"
    await world.copy(key=IndexKey.derive(identity(9), KEY.salt))
    with pytest.raises(ControlError, match="has no complete backup of default/db"):
        await asyncio.to_thread(read_back, world.nas)


async def test_the_writer_runs_again_after_a_failure_for_a_new_volume_and_after_each_interval(world, monkeypatch):
    master = world.site.master
    settings = OffsiteSettings(destination=str(world.nas), salt=KEY.salt.hex(), index_key=SecretStr(KEY.secret.hex()))
    runs = asyncio.Queue()
    part = writer.Writer(master.parts, settings)
    copy = part.copy

    async def noted_copy():
        runs.put_nowait(is_complete := await copy())
        return is_complete

    monkeypatch.setattr(part, "copy", noted_copy)
    monkeypatch.setattr(writer, "SETTLE", 0)
    monkeypatch.setattr(writer_queue, "FIRST_RETRY", 0)
    await world.back_up(b"db")
    world.nas.rmdir()
    task = asyncio.create_task(part.run())
    try:
        assert not await runs.get()
        assert "does not exist" in master.published(OFFSITE)[master.peer]["error"]
        world.nas.mkdir()
        assert await runs.get()
        assert "error" not in master.published(OFFSITE)[master.peer]

        world.assign("new")
        await world.back_up(b"new", name="new")
        monkeypatch.setattr(writer, "INTERVAL", 0)
        master.publish(HEALTH, {"recent": 2})
        assert await runs.get()
        assert world.packs() == {b"db", b"new"}
        assert await runs.get()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_the_writer_waits_five_seconds_before_a_run_and_15_after_a_failure(world):
    master = world.site.master
    settings = OffsiteSettings(destination=str(world.nas), salt=KEY.salt.hex(), index_key=SecretStr(KEY.secret.hex()))
    await world.back_up(b"db")
    world.nas.rmdir()
    with virtual_clock():
        task = asyncio.create_task(writer.Writer(master.parts, settings).run())
        try:
            await asyncio.sleep(4.9)
            assert "error" not in master.published(OFFSITE)[master.peer]
            await asyncio.sleep(0.2)
            assert "does not exist" in master.published(OFFSITE)[master.peer]["error"]
            world.nas.mkdir()
            await asyncio.sleep(15 + 4.8)
            assert not world.packs()
            await asyncio.sleep(0.2)
            assert world.packs() == {b"db"}
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize(("place", "expected"), [("s3://bucket/home", "s3://bucket/home"), (".", Path())])
def test_the_option_from_takes_a_bucket_or_a_directory(place, expected):
    assert restore.make_context("restore", ["db", "--from", place]).params["directory"] == expected


@pytest.mark.parametrize("is_offline", [True, False])
async def test_only_the_copy_of_a_cluster_without_internet_has_restic(world, monkeypatch, is_offline):
    monkeypatch.setattr(release, "SHA256", {"arm64": hashlib.sha256(b"restic").hexdigest()})
    parts = world.site.master.parts
    upgrader = SimpleNamespace(has_copied_images=lambda: is_offline)
    engine = SimpleNamespace(upgrader=lambda: upgrader, kubelet_settings=lambda: None)
    monkeypatch.setattr(type(parts.host), "engine", engine, raising=False)
    (parts.directory / "restic").mkdir(parents=True)
    (parts.directory / "restic" / release.file_name("arm64")).write_bytes(b"restic")
    world.store.spool = parts.directory / "restic"
    await world.back_up(b"data")
    await world.copy()
    assert (b"restic" in await asyncio.to_thread(read_back, world.nas)) == is_offline


async def test_a_volume_with_many_backups_has_its_expired_files_freed_once_a_day(world, monkeypatch):
    monkeypatch.setattr(copying, "MAX_HOURLY_READS", 0)
    world.site.now += DAY - world.site.now % DAY
    await world.back_up(b"replaced")
    await world.copy()
    world.store.archived = (".list",)  # so each download of a list shows
    await world.back_up(b"kept")
    assert not (await world.copy()).unreadable
    await world.replace_often()
    assert b"replaced" in world.packs()

    world.store.archived = ()
    world.site.now += DAY
    await world.replace_often()
    assert b"replaced" not in world.packs()
