"""A volume's node learns of the copies that the holders make by themselves."""

import asyncio

import pytest
from kairos_volumes.backup import second_copy
from kairos_volumes.backup.history import History
from kairos_volumes.record import Record

from kairos_sdk.retention import HOUR
from plugins.volumes.tests.test_repair import node, site

__all__ = ["node", "site"]


@pytest.mark.parametrize("replaced", [0, 1], ids=["a second holder joins", "a holder is replaced"])
async def test_a_copy_on_a_machine_that_joins_after_the_backup_is_reported(site, node, tmp_path, monkeypatch, replaced):
    monkeypatch.setattr(second_copy, "FIRST_SEARCH", 0)
    holders = [site.add() for _ in range(1 + replaced)]
    await node.back_up(holders)
    [backup] = await node.parts.transfers.backups("default/db")
    history = History(work=tmp_path, last=Record.from_json(backup["record"]), holders=[each.peer for each in holders])
    reported = asyncio.Event()

    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(second_copy.SecondCopy(node.parts, history, reported.set).run())
        await site.settle(HOUR)
        for each in holders[1:]:
            site.remove(each)
        new = site.add()
        await site.settle(HOUR)
        node.wake()
        await asyncio.wait_for(reported.wait(), 30)
        running.cancel()
    assert new.held()
    assert new.peer in history.holders
