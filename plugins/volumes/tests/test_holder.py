"""A holder with a real store, and nodes that send it good and bad backups."""

import asyncio
import itertools
import json
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_volumes import transfers
from kairos_volumes.backup import delivery
from kairos_volumes.backup.copies import Copies
from kairos_volumes.holding import shelf
from kairos_volumes.holding.room import GIVEN_UP, quota_of
from kairos_volumes.record import Record

from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError
from kairos_sdk.retention import DAY, HOUR, WEEK, RetentionSettings
from plugins.volumes.tests.holders import open_site
from plugins.volumes.tests.records import identity, signed_record

NODE = identity(1).peer_id


@pytest.fixture
async def site(tmp_path, monkeypatch):
    async with open_site(tmp_path, monkeypatch) as site:
        yield site


@pytest.fixture
def node(site):
    node = site.add()
    for name in ("db", "films", "wal"):
        site.assign(node, name)
    return node


@pytest.fixture
def holder(site):
    return site.add(quota_mb=1)


def kilobytes(count):
    return os.urandom(count * 1000)


def stored(holder):
    return sum(path.stat().st_size for path in holder.file(b"").parent.iterdir())


async def listed(node, holder, claim=""):
    reply = await node.parts.ask(holder.peer, {"request": "backups", "claim": claim, "skip": 0})
    return [Record.from_json(each).digest for each in reply["records"]]


async def test_a_flood_of_empty_backups_leaves_the_old_ones_complete(site, node, holder):
    old = await node.back_up([holder], b"precious", b"shared")
    site.now += HOUR
    for number in range(RetentionSettings().hourly + 5):
        await node.back_up([holder], b"shared", b"%d" % number, time=1 << 34)
    assert (holder.held()[0], len(holder.held())) == (old, RetentionSettings().hourly + 2)
    assert holder.file(b"precious").exists()
    assert set(os.listdir(holder.file(b"").parent)) == set(holder.holder._shelf.uses)


async def test_a_list_that_was_damaged_at_the_start_takes_no_files_from_other_backups(site, node, holder):
    await node.back_up([holder], b"shared", b"old")
    [old_list] = set(holder.file(b"").parent.iterdir()) - {holder.file(b"shared"), holder.file(b"old")}
    site.now += DAY
    new = await node.back_up([holder], b"shared", b"new")
    old_list.write_bytes(b"")
    holder.restart()
    site.forget(site.now - 2 * HOUR)
    await holder.holder.expire()
    assert await listed(node, holder, "default/db") == [new]
    assert holder.file(b"shared").exists()
    assert set(holder.holder._shelf.uses.values()) == {1}


@pytest.mark.parametrize("part", ["directory", "record", "list"])
async def test_a_backup_that_is_unreadable_for_a_while_keeps_its_files(node, holder, part, monkeypatch, tmp_path):
    monkeypatch.setattr("kairos_volumes.holding.room.KEEP_UNFINISHED", 0)
    digest = await node.back_up([holder], b"precious")
    [files] = set(holder.file(b"").parent.iterdir()) - {holder.file(b"precious")}
    [record] = holder.state_directory.glob("volumes/holder/records/*/*.json")
    path = {"directory": record.parent, "record": record, "list": files}[part]
    aside = path.rename(tmp_path / "aside")
    path.symlink_to(path.name)  # reading it fails, even for root
    holder.file(b"leftover").write_bytes(b"leftover")
    holder.restart()
    await holder.holder.expire()
    assert (holder.held(), holder.file(b"precious").exists()) == ([], True)
    path.unlink()
    aside.rename(path)
    await holder.holder.expire()
    assert (holder.held(), holder.file(b"leftover").exists()) == ([digest], False)


async def test_a_node_cannot_store_backups_of_volumes_that_are_not_its_own(site, node, holder):
    other = site.add()
    site.assign(other, "other")
    own = await node.back_up([holder])
    for author, name in ((node, "invented"), (node, "other"), (other, "db")):
        with pytest.raises(OperationError, match="has not told it"):
            await author.back_up([holder], name=name)
    with pytest.raises(OperationError, match="only the author"):
        await other.parts.ask(holder.peer, {"request": "hold", "record": signed_record(2).to_json(), "sources": []})
    assert await listed(node, holder) == [own]


async def test_a_holder_asks_the_node_only_after_the_other_holder_has_failed(site, node, holder):
    other = site.add()
    with pytest.raises(OperationError, match=f"{other.me.name}: it does not .*; {node.me.name}: it does not"):
        await node.parts.ask(holder.peer, {"request": "take", "file": ["1" * 64, 1], "sources": [str(other.peer)]})


async def test_an_oversized_volume_fails_alone_and_its_files_go_at_once(node, holder):
    name = "films"
    await node.back_up([holder], kilobytes(100))
    for _ in range(7):
        await node.take(holder, kilobytes(100), name)
    for size in (100, 1):  # the second file was already on its way
        with pytest.raises(OperationError, match=r"too large .* Raise p2p\.volumes\.quota_mb.*backup=no") as refusal:
            await node.take(holder, kilobytes(size), name)
    assert "forget" not in str(refusal.value)
    assert stored(holder) < 101_000
    await node.back_up([holder], kilobytes(200))
    await node.parts.ask(holder.peer, {"request": "room", "needed": 0, "uid": f"uid-{name}"})
    await node.take(holder, kilobytes(100), name)


async def test_a_volume_that_just_fits_leaves_room_for_a_small_one(node, holder):
    films = kilobytes(790)
    await node.back_up([holder], films, name="films")
    with pytest.raises(OperationError, match="too large"):
        await node.back_up([holder], films, kilobytes(50), name="films")
    await node.back_up([holder], kilobytes(100))
    await node.back_up([holder], films, kilobytes(1), name="films")
    assert len(holder.held("default/films")) == 2


async def test_a_small_volume_displaces_the_running_backup_of_a_large_one_but_not_the_reverse(node, holder):
    await node.take(holder, kilobytes(700), "films")
    await node.take(holder, small := kilobytes(300))
    with pytest.raises(OperationError, match="too large"):
        await node.take(holder, kilobytes(1), "films")
    await node.parts.ask(holder.peer, {"request": "room", "needed": 0, "uid": "uid-films"})
    with pytest.raises(OperationError, match="too large"):
        await node.take(holder, kilobytes(700), "films")
    assert holder.file(small).exists()


@pytest.mark.parametrize("end", ["abandoned", "node is dead", "node is silent", "holder restarts"])
async def test_the_files_of_an_unfinished_backup_give_way_to_a_larger_one(site, node, holder, end):
    other = site.add()
    site.assign(other, "other")
    await node.take(holder, unfinished := kilobytes(400))
    if end == "abandoned":
        await node.parts.ask(holder.peer, {"request": "abandon", "uid": "uid-db"})
        assert not stored(holder)
    node.set_online(end != "node is dead")
    site.now += GIVEN_UP * (end == "node is silent")
    if end == "holder restarts":
        holder.restart()
    await other.back_up([holder], kilobytes(700), name="other")
    assert not holder.file(unfinished).exists()


async def test_a_slow_backup_that_exceeds_the_quota_does_not_evict_its_own_files(site, node, holder):
    await node.take(holder, kilobytes(600))
    site.now += 2 * GIVEN_UP
    with pytest.raises(OperationError, match=r"Raise p2p\.volumes\.quota_mb"):
        await node.take(holder, kilobytes(600))


async def test_a_volume_that_changes_much_keeps_getting_its_hourly_backups(site, node, holder):
    for _ in range(24 * 9):
        site.now += HOUR
        newest = await node.back_up([holder], kilobytes(100))
    assert holder.held()[-1] == newest
    assert len(holder.held()) == 7


async def test_a_backup_that_cannot_fit_deletes_no_history(site, node, holder):
    for _ in range(3):
        await node.back_up([holder], kilobytes(100))
    before = holder.held()
    with pytest.raises(OperationError, match="too large"):
        await node.back_up([holder], kilobytes(750))
    assert holder.held() == before


async def test_large_backups_erase_the_history_no_faster_than_time_does(site, node, holder):
    for _ in range(7):
        site.now += HOUR
        await node.back_up([holder], kilobytes(100))
    history = set(holder.held())
    for size in [100, 200, 300, 400] * 5:
        await asyncio.gather(node.back_up([holder], kilobytes(size)), return_exceptions=True)
    assert len(history - set(holder.held())) == 3  # the latest, one hourly backup, and one weekly one


async def test_making_room_deletes_a_whole_group_and_never_the_last_good_backup(site, node, holder):
    async def back_up(group, **fields):
        await node.back_up([holder], name="wal", group=group, **fields)
        return await node.back_up([holder], kilobytes(250), group=group, **fields)

    good = await back_up("a")
    for group in "bcde":
        await back_up(group, live="it was not frozen")
    assert holder.held()[0] == good
    assert len(holder.held()) == len(holder.held("default/wal")) == 3


async def test_forget_deletes_what_is_there_and_nothing_later_whatever_the_clocks_say(site, node, holder):
    await node.back_up([holder])
    site.forget(site.now + 500 * WEEK)
    await holder.holder.expire()
    assert not list(holder.state_directory.glob("volumes/holder/*/*"))
    holder.skew = node.skew = -site.now
    later = await node.back_up([holder])
    holder.restart()
    await site.settle(HOUR)
    assert holder.held() == [later]


@pytest.mark.parametrize("wrong", ["holder", "node"])
async def test_forget_keeps_a_young_backup_that_one_clock_calls_old(site, node, holder, wrong):
    await node.back_up([holder])
    site.now += WEEK
    {"holder": holder, "node": node}[wrong].skew = -site.now
    young = await node.back_up([holder])
    site.forget(site.now - DAY)
    await site.settle()
    assert holder.held() == [young]


async def test_stored_records_without_a_place_keep_their_order(site, node, holder):
    digests = [await node.back_up([holder], time=time) for time in (500, 600, 5)]
    for file in holder.state_directory.glob("volumes/holder/records/*/*.json"):
        content = json.loads(file.read_text())
        file.write_text(json.dumps({"record": content["record"], "arrival": content["arrival"]}))
    holder.restart()
    digests.append(await node.back_up([holder], time=6))
    assert await listed(node, holder, "default/db") == digests


async def test_without_a_claim_a_holder_lists_the_latest_the_good_and_the_named_backups(node, holder):
    before_break, _, of_group, good, _ = [await node.back_up([holder], live="no" * (n == 4)) for n in range(5)]
    newest = await node.back_up([holder], live="no", last_good=of_group[:8], before_break=before_break[:8])
    assert await listed(node, holder) == [before_break, of_group, good, newest]


async def test_the_list_of_one_claim_reads_no_record_of_another(node, holder, monkeypatch):
    own = await node.back_up([holder])
    await node.back_up([holder], name="films")
    await listed(node, holder)
    read = []
    signed_in = shelf._signed_in
    monkeypatch.setattr(shelf, "_signed_in", lambda file: read.append(file) or signed_in(file))
    assert await listed(node, holder, "default/db") == [own]
    assert len(read) == 1


async def test_a_search_waits_longer_for_a_holder_at_another_site(node, holder, monkeypatch):
    await node.back_up([holder])
    monkeypatch.setattr(transfers, "PATIENCE", 0)
    assert not await node.parts.transfers.backups("default/db")
    holder.me = replace(holder.me, site="office")
    assert await node.parts.transfers.backups("default/db")


async def test_a_search_returns_what_it_has_found_and_names_who_is_missing(site, node, holder, monkeypatch):
    slow = site.add()
    endless = site.add()
    offline = site.add()
    await node.back_up([holder])
    offline.set_online(False)
    record = signed_record(2)
    has_asked_again = asyncio.Event()
    deadlines = []

    async def slowly(stream, request):
        if request["skip"]:
            has_asked_again.set()
            await asyncio.Future()
        return {"records": ["nonsense", {"text": "{}"}, record.to_json()], "more": True}

    async def endlessly(stream, request):
        return {"records": [0], "more": True}

    def timeout(seconds):
        deadlines.append(asyncio.timeout(None))
        return deadlines[-1]

    slow.handle = slowly
    endless.handle = endlessly
    fakes = {"timeout": timeout, "gather": asyncio.gather, "Semaphore": lambda count: asyncio.Semaphore(1)}
    monkeypatch.setattr(transfers, "asyncio", SimpleNamespace(**fakes))
    site.machines[slow.peer] = site.machines.pop(slow.peer)  # it is asked last
    search = asyncio.create_task(node.parts.transfers.search("default/db"))
    await has_asked_again.wait()
    deadlines[-1].reschedule(0)
    found = await search
    assert [list(each["holders"].values()) for each in found["backups"]] == [[holder.me.name], [slow.me.name]]
    assert (found["silent"], found["offline"]) == ([slow.me.name, endless.me.name], [offline.me.name])


@pytest.mark.parametrize("lie", ["stores nothing", "never finishes", "answers nonsense", "take", "hold"])
async def test_a_lying_or_stalled_holder_is_replaced_by_the_next_one(lie, monkeypatch):
    liar, *honest = peers = [identity(number).peer_id for number in (2, 3, 4)]
    monkeypatch.setattr(delivery, "STALL", 0.01)

    async def ask(peer, request, timeout=None):
        if (peer, request["request"]) == (liar, lie):
            await asyncio.Event().wait()
        missing = {"never finishes": 1, "answers nonsense": "none"}.get(lie, 0)
        return {"bytes": 1000, "used": 0, "missing": missing if peer == liar else 0}

    async def check_sample(blob, peer):
        if (peer, lie) == (liar, "stores nothing"):
            raise OperationError("it does not have the file")

    spool = SimpleNamespace(check_sample=check_sample, store=SimpleNamespace(remove=lambda blob: None))
    async with asyncio.TaskGroup() as tasks:
        copies = Copies(SimpleNamespace(ask=ask, me=NODE), SimpleNamespace(spool=spool, sources=()), tasks)
        await copies.choose(peers, 0)
        await copies.send("data/pack", Blob("1" * 64, 1))
        assert await copies.finish(signed_record(files=Blob("0" * 64, 500)), peers) == honest
    assert list(copies.problems) == [liar]


async def test_a_slow_holder_that_makes_progress_stays_and_is_the_source_of_the_second(monkeypatch):
    first, second = peers = [identity(number).peer_id for number in (2, 3)]
    monkeypatch.setattr(delivery, "STALL", 0.01)
    used, is_stored, takes = itertools.count(), asyncio.Event(), []

    async def ask(peer, request, timeout=None):
        if request["request"] == "take":
            await is_stored.wait()
            takes.append((peer, request["sources"]))
        elif (stored := next(used)) > 5:
            is_stored.set()
        return {"bytes": 1000, "used": stored} if request["request"] == "room" else {}

    async with asyncio.TaskGroup() as tasks:
        copies = Copies(SimpleNamespace(ask=ask, me=NODE), None, tasks)
        await copies.choose(peers, 0)
        await copies.send("index/file", Blob("1" * 64, 1))
        await copies.flush()
    assert (copies.holders, takes) == (peers, [(first, []), (second, [str(first)])])


@pytest.mark.parametrize(
    ("disk_gb", "settings", "quota_gb"), [(2000, {}, 1000), (32, {}, 50), (2000, {"quota_mb": 7000}, 7)]
)
async def test_the_default_quota_is_half_of_the_disk_and_at_least_50_gb(site, monkeypatch, disk_gb, settings, quota_gb):
    usage = SimpleNamespace(total=disk_gb * 10**9, free=disk_gb * 10**9)
    monkeypatch.setattr("shutil.disk_usage", lambda _: usage)
    assert quota_of(site.add(**settings).parts) == quota_gb * 10**9
