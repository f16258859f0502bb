"""The backups of one pod's claims wait for each other, and long backups make room for short ones."""

import asyncio

import pytest
from kairos_volumes.backup.freeze import freeze_limit
from kairos_volumes.backup.group import Group
from kairos_volumes.backup.queues import AT_ONCE, Queues
from kairos_volumes.volume import Volume


class Freeze:
    def __init__(self, members):
        self.members, self.is_active = set(members), False

    async def begin(self):
        self.is_active = True

    async def end(self):
        self.is_active = False


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


async def test_one_freeze_lasts_from_when_all_are_ready_until_the_last_has_read():
    group = Group(("db", "wal"), 600, Freeze)
    moment, same = await asyncio.gather(group.meet("db", is_unchanged=True), group.meet("wal", is_unchanged=False))
    assert moment is same
    assert (bool(moment.id), moment.is_final, moment.is_unchanged) == (True, True, False)
    first = asyncio.create_task(moment.begin_reading("db"))
    await settle()
    assert not moment.freeze.is_active
    await asyncio.gather(first, moment.begin_reading("wal"))
    await moment.end_reading("db")
    assert moment.freeze.is_active
    await moment.end_reading("wal")
    assert not moment.freeze.is_active


@pytest.mark.parametrize("other", ["unchanged", "changed", "failed"])
async def test_without_a_freeze_the_claims_fit_together_only_if_none_has_changed(other):
    group = Group(("db", "wal"), 600, Freeze)
    moment, _ = await asyncio.gather(*(group.meet(name, is_unchanged=False) for name in ("db", "wal")))
    ending = moment.leave("wal") if other == "failed" else moment.was_quiet("wal", is_unchanged=other == "unchanged")
    was_quiet, _ = await asyncio.gather(moment.was_quiet("db", is_unchanged=True), ending)
    assert was_quiet is (other == "unchanged")


async def test_a_claim_that_fails_does_not_hold_up_the_others():
    group = Group(("db", "films"), 600, Freeze)
    meeting = asyncio.create_task(group.meet("db", is_unchanged=False))
    await settle()
    group.leave("films")
    moment = await meeting
    assert (moment.id, moment.is_final, moment.freeze.members) == ("", True, {"db"})


async def test_the_quick_claims_go_on_together_without_a_slow_one_and_meet_it_later():
    group = Group(("db", "wal", "films"), 0.01, Freeze)
    early, same = await asyncio.gather(*(group.meet(name, is_unchanged=False) for name in ("db", "wal")))
    assert (early is same, early.is_final, early.freeze.members) == (True, False, {"db", "wal"})
    whole, *_ = await asyncio.gather(*(group.meet(name, is_unchanged=False) for name in ("films", "db", "wal")))
    assert (whole.is_final, len(whole.freeze.members)) == (True, 3)
    assert whole.id != early.id


def test_the_strictest_liveness_probe_limits_the_freeze():
    volumes = [Volume(claim="a/b", uid="uid", name="b", freeze_ms=limit) for limit in (0, 24_000, 4000)]
    assert freeze_limit(10, volumes) == (4, "its pod's liveness probe allows")
    assert freeze_limit(10, volumes[:2]) == (10, "p2p.volumes.freeze_limit")


async def test_endless_backups_neither_hold_up_a_short_one_nor_run_all_at_once():
    queues, running, most = Queues([0.01, 0.05, None]), set(), 0

    async def endless(number):
        nonlocal most
        running.add(number)
        most = max(most, len(running))
        try:
            await asyncio.Future()
        finally:
            running.remove(number)

    tasks = [asyncio.create_task(queues.run(lambda number=number: endless(number))) for number in range(20)]
    await settle()
    await queues.run(lambda: asyncio.sleep(0))
    assert {0, 1} <= running, "the first ones go on without starting again"
    assert most <= 3 * AT_ONCE
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert not running
