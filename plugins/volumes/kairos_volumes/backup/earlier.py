"""Brings a volume's history up to date with what has happened on other machines: restores, backups and copies."""

from __future__ import annotations

from contextlib import suppress

from kairos_core import JobHost, KairosError, PeerId
from kairos_volumes import orders
from kairos_volumes.backup.breaks import Contents
from kairos_volumes.backup.history import History
from kairos_volumes.record import Record
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import is_node
from kairos_volumes.volume import Volume


def note_restore(host: JobHost, volume: Volume, history: History) -> bool:
    """If the volume was restored or moved since `history` has seen it, go on from that backup, and return True."""
    outcome = orders.Outcome.parse(volume.restore)
    if volume.restore == history.restore or outcome.word != orders.DONE:
        return False
    restored = None
    order = orders.restores(host).get(outcome.order)
    if outcome.detail == orders.KEPT and not history.is_new:  # it has stayed here, with its data
        history.restore = volume.restore
        return False
    if order is not None:  # also if files were kept: they may be a new database that a pod has just created
        with suppress(KairosError):
            restored = Record.from_json(order.record)
    history.start_from(None)
    if order is not None and restored is not None and restored.claim == volume.claim:
        history.contents = Contents(restored.id, volume.uid, "", restored.size)
        history.last_good = restored.id if restored.is_good else restored.last_good
        history.restored_time = restored.time
        if order.is_move:  # it decides nothing about a break
            history.restored_time += 1  # the order names the backup before the last one
            history.break_reason = restored.break_reason
            history.before_break = restored.before_break
    history.restore = volume.restore
    history.mount = ""
    if history.lacks_directory:  # the restore has put one there
        history.lacks_directory = False
        history.error = ""
    history.is_restored = True
    return True


async def complete_backups(parts: SharedParts, volume: Volume) -> list[Record]:
    """Return the complete backups of a claim that online machines hold."""
    forgotten = orders.read(parts.host, "forget", volume.claim) or 0
    records = []
    for found in await parts.transfers.backups(volume.claim):
        record = Record.from_json(found["record"])
        holders = map(PeerId.parse, found["holders"])
        # Any member can invent a backup, so it counts only if this machine or another node holds it.
        is_credible = any(peer == parts.me or is_node(parts.host, peer) for peer in holders)
        if is_credible and record.time > forgotten and not record.missing:
            records.append(record)
    return records


async def find_earlier_backups(parts: SharedParts, volume: Volume, history: History) -> None:
    """Go on from the last backup of an earlier claim of this name, or of a history that was lost."""
    records = await complete_backups(parts, volume)
    if not records:
        return
    newest = max(records, key=lambda each: each.time)
    history.contents = Contents.of(newest)
    history.last_good = newest.id if newest.is_good else newest.last_good
    history.break_reason = newest.break_reason
    history.before_break = newest.before_break


async def find_holders(parts: SharedParts, record: Record) -> list[PeerId]:
    """Return the online nodes that list a backup."""
    for found in await parts.transfers.backups(record.claim):
        if found["record"]["text"] == record.text:
            return [peer for peer in map(PeerId.parse, found["holders"]) if is_node(parts.host, peer)]
    return []


async def follow_holders(parts: SharedParts, history: History) -> bool:
    """Look for the copies of the last backup if a holder has left the cluster. Return True if it has looked."""
    departed = frozenset(peer for peer in history.holders if peer != parts.me and not parts.host.is_member(peer))
    if history.last is None or departed <= history.departed:
        return False
    holders = [peer for peer in history.holders if peer not in departed]
    holders += await find_holders(parts, history.last)
    history.departed = departed
    history.holders = list(dict.fromkeys(holders)) or history.holders
    return True
