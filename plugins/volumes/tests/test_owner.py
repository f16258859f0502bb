"""A node starts a backup as soon as its volume needs one and another machine can hold it."""

import asyncio
import sys
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from kairos_volumes import orders
from kairos_volumes.backup import owner, runs, taking, timer
from kairos_volumes.backup.history import History
from kairos_volumes.restic.repository import Repository
from kairos_volumes.topics import REPORTS, report_key
from kairos_volumes.volume import Report

from plugins.volumes.tests.holders import Machine, open_site
from plugins.volumes.tests.records import identity, signed_record

LONG = 3000.0
"""Seconds that replace each of the node's waits. No test can outlast them."""


@pytest.fixture
async def site(tmp_path, monkeypatch):
    async def restic(*_, **__):
        site.is_reading.set()
        await asyncio.Future()

    def take_backup(*arguments):
        site.attempts.append(arguments)
        return taking.take_backup(*arguments)

    monkeypatch.setattr(runs, "take_backup", take_backup)
    for name in ("FIRST_DELAY", "DELAY_AFTER_RESTORE", "FIRST_RETRY"):
        monkeypatch.setattr(owner, name, LONG)
    monkeypatch.setattr(Repository, "restic", restic)
    monkeypatch.setattr(Machine, "operator", identity(0).peer_id)
    async with open_site(tmp_path, monkeypatch) as site:
        monkeypatch.setattr(owner, "time", SimpleNamespace(time=lambda: site.now, monotonic=lambda: site.now))
        site.is_reading = asyncio.Event()
        site.attempts = []
        yield site


@pytest.fixture
def node(site):
    node = site.add(restic=sys.executable)
    site.assign(node)
    site.volumes["default/db"] |= {"name": "pv", "path": str(site.directory)}
    return node


def restore(site, node):
    """Record that the volume was restored from a backup."""
    record = signed_record(uid="uid-db").to_json()
    order = orders.Restore(
        **dict.fromkeys(("volume", "path", "node", "password"), ""),
        id="order",
        time=0,
        claim="default/db",
        uid="uid-db",
        target=str(node.peer),
        record=record,
        sources=[],
    )
    site.orders[orders.key("kairos", "restore", "default/db")] = order.to_json()
    site.volumes["default/db"]["restore"] = f"order {orders.DONE}"


@asynccontextmanager
async def running(node):
    node.restart()
    task = asyncio.create_task(node.parts.owner.run())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def report_of(node):
    return Report.from_json(node.published(REPORTS).get(node.peer, {}).get("uid-db")) or Report()


async def until_saved(node):
    while not History.load(node.parts.directory / "owner/uid-db").since:  # noqa: ASYNC110 - a thread writes the file
        await asyncio.sleep(0.005)


@pytest.mark.parametrize("is_restored", [False, True], ids=["new volume", "restored volume"])
async def test_a_restart_does_not_begin_the_wait_for_the_first_backup_again(site, node, is_restored):
    holder = site.add()
    if is_restored:
        await node.back_up([holder])
        restore(site, node)
    async with running(node):
        await until_saved(node)
    deadline = report_of(node).deadline
    site.now += LONG
    async with running(node):
        await site.is_reading.wait()
    assert report_of(node) == Report(deadline=deadline)


async def test_a_backup_is_due_when_the_clock_has_leapt_unless_it_is_wrong(site, node, monkeypatch):
    looks = asyncio.Queue()

    def now():
        looks.put_nowait(site.now)
        return site.now

    monkeypatch.setattr(timer, "LOOK", 0.001)
    monkeypatch.setattr(timer, "time", SimpleNamespace(time=now))
    site.add()
    async with running(node):
        began = await looks.get()
        node.clock_offset = -LONG
        site.now += LONG
        for _ in range(3):
            while await looks.get() == began:
                pass
        assert [request for _, request in site.requests if request != "backups"] == ["volumes"]
        node.clock_offset = 0
        await site.is_reading.wait()


async def test_a_backup_that_is_reported_as_late_is_due_after_a_restart(site, node):
    holder = site.add()
    last = signed_record(node.number, uid="uid-db", time=site.now, recipient=identity(9).peer_id)
    taken = int(site.now) - 86_400  # the clock was a day behind
    History(work=node.parts.directory / "owner/uid-db", last=last, holders=[holder.peer], complete_time=taken).save()
    async with running(node):
        await site.is_reading.wait()
    assert report_of(node).deadline < site.now


async def test_a_new_operator_key_gets_a_backup_as_soon_as_a_restored_volume(site, node, monkeypatch):
    monkeypatch.setattr(owner, "DELAY_AFTER_RESTORE", 0)
    last = signed_record(node.number, uid="uid-db", time=site.now, recipient=identity(9).peer_id)
    History(work=node.parts.directory / "owner/uid-db", last=last, holders=[site.add().peer]).save()
    async with running(node):
        await site.is_reading.wait()
    assert len(site.attempts) == 1


async def test_a_backup_looks_newer_than_the_restored_one_even_if_that_is_from_the_future(site, node):
    restore(site, node)
    async with running(node):
        await until_saved(node)
    restored = signed_record(uid="uid-db").time
    history = History.load(node.parts.directory / "owner/uid-db")
    assert history.next_time(restored - 3600) == restored + 1
    assert history.next_time(restored + 3600) == restored + 3600


async def test_a_volume_from_an_export_is_reported_and_backed_up_at_once(site, node):
    site.add()
    restore(site, node)
    async with running(node):
        await site.is_reading.wait()
    assert "no online machine holds one of its backups" in report_of(node).error


@pytest.mark.parametrize("event", ["a machine returns", "a machine joins", "the last other machine is removed"])
async def test_a_backup_that_has_found_no_holder_is_repeated_as_soon_as_there_is_one(site, node, event):
    absent = site.add()
    absent.set_online(False)
    restore(site, node)
    async with running(node):
        await node.wait_until(lambda: "No other machine is online" in report_of(node).error)
        if event == "a machine returns":
            absent.set_online(True)
        elif event == "a machine joins":
            site.add()
        else:
            site.remove(absent)
        node.wake()
        await site.is_reading.wait()
    assert len(site.attempts) == 2


async def test_a_machine_that_holds_its_own_backups_takes_one_when_another_machine_joins(site, node):
    last = signed_record(node.number, uid="uid-db", time=site.now, recipient=identity(9).peer_id)
    History(work=node.parts.directory / "owner/uid-db", last=last, holders=[node.peer]).save()
    async with running(node):
        await until_saved(node)
        new = site.add()
        node.wake()
        await site.is_reading.wait()
    assert (new.number, "room") in site.requests
    assert len(site.attempts) == 1


async def test_an_expired_order_does_not_postpone_a_backup_that_is_due(site, node):
    site.add()
    async with running(node):
        await until_saved(node)
    order = orders.BackupOrder(id="missed", owner=str(node.peer), uid=report_key("uid-db"), time=int(site.now))
    site.orders[orders.key("kairos", "backup", "default/db")] = order.to_json()
    site.now += LONG + orders.VALID
    async with running(node):
        await site.is_reading.wait()
    assert report_of(node).order == "missed"
