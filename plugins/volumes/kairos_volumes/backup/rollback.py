"""Notices that this machine's disk has gone back in time, as after the rollback of a virtual machine.

A volume's history goes back with its data. But the holders have records that this machine has signed since then.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from contextlib import suppress

from kairos_core import PeerId
from kairos_sdk.host.blocking import finish_in_thread
from kairos_volumes import orders
from kairos_volumes.backup.history import History
from kairos_volumes.catalog.backups import Backup, format_time, read_backups
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.volume import Volume

logger = logging.getLogger(__name__)

LEAP = 60.0
"""Seconds by which the clock must leap, so that the holders are asked again."""


async def notice_rollback(parts: SharedParts, volume: Volume, history: History) -> bool:
    """Mark a break, and return True, if the holders have backups that `history` has forgotten. Raises KairosError.

    They are asked after a start, after a leap of the clock, and when a machine has come online.
    """
    host = parts.host
    online = frozenset(each.peer for each in host.cluster_members() if each.role and host.is_online(each.peer))
    boot_time = time.time() - time.monotonic()
    history.compared_with &= online
    if online == history.compared_with and abs(boot_time - history.boot_time) < LEAP:
        return False
    found = await parts.transfers.search(volume.claim)
    history.compared_with = frozenset() if found["silent"] else online
    history.boot_time = boot_time
    forgotten = orders.read(host, "forget", volume.claim) or 0
    own = [it for it in read_backups(found["backups"]) if (it.record.author, it.record.uid) == (parts.me, volume.uid)]
    if not (history.signed or history.last):  # the volume has returned to this machine, or its history was lost
        history.signed = [max([int(history.since), history.restored_time, *(each.record.time for each in own)])]
        await _save(history)
    later = [each for each in own if each.record.time > forgotten and not history.remembers(each.record.time)]
    if not later:
        return False
    has_break = continue_after(history, later)
    if has_break:
        logger.warning(
            "the volume %s has gone back in time. The backup %s is newer", volume.claim, history.before_break
        )
    await _save(history)
    return has_break


async def _save(history: History) -> None:
    with suppress(OSError):  # the holders are asked again after a restart
        await finish_in_thread(history.save)


def continue_after(history: History, later: Sequence[Backup]) -> bool:
    """Add forgotten backups, the newest first, to a history. Return True if they have data that the volume has lost."""
    newest = later[0].record
    last = history.last
    history.signed = [newest.time, *(each for each in history.signed if each > newest.time)]
    if last is None or last.time < newest.time:  # the holders may no longer have the earlier one
        history.last = newest
        history.holders = list(map(PeerId.parse, later[0].holders))
        history.follower = None
    complete = [each.record for each in later if not each.record.missing]
    if not complete or (last and all(each.files == last.files for each in complete)):
        return False
    best = next((each for each in complete if each.is_good), complete[0])
    history.is_new = False
    history.last_good = best.id if best.is_good else best.last_good
    history.before_break = best.before_break or best.id
    reason = f"its machine's disk went back to an earlier state after {format_time(best.date)}"
    history.break_reason = best.break_reason or reason
    return True
