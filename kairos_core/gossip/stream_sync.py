"""Builds the messages with which two peers sync their ledgers over a stream.

The caller OFFERs the IDs of all its entries. The listener sends the ENTRIES that the caller lacks, and WANTs those that
it lacks itself. The caller sends those, then DONE. Both ledgers end as the union. A caller that already knows the
difference (`anti_entropy`) sends and WANTs only that, and the listener sends DONE.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from kairos_core.errors import ProtocolError
from kairos_core.gossip.wire import Done, Entries, Message, Offer, Want, in_batches, split_ids
from kairos_core.ledger.entry import SHORT_ID
from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.quota import MAX_ENTRIES
from kairos_core.net.drops import Drop


def offer(ledger: Ledger) -> Offer:
    """Return the message that starts a ledger sync. It lists this node's entry IDs, up to the receiver's limit."""
    return Offer(b"".join(islice(ledger.short_ids(), MAX_ENTRIES)))


def settle(ledger: Ledger, give: Iterable[bytes], want: Iterable[bytes]) -> Iterator[Message]:
    """Yield the sync messages that send entries to a peer (IDs in `give`) and request entries (IDs in `want`)."""
    yield from _entries(ledger, give)
    yield Want(b"".join(want))


def answer(ledger: Ledger, message: Message) -> Iterator[Message]:
    """Yield the responses to a peer's sync message. ENTRIES and DONE messages get no response.

    Raises ProtocolError (oversized, malformed).
    """
    match message:
        case Offer(ids):
            if len(ids) > MAX_ENTRIES * SHORT_ID:
                raise ProtocolError(Drop.OVERSIZED, "offer")
            theirs = dict.fromkeys(split_ids(ids))  # in their order: a set's would differ from run to run
            lacking = [i for i in list(ledger.short_ids()) if i not in theirs]
            yield from _entries(ledger, lacking)
            yield Want(b"".join(i for i in theirs if not ledger.knows(i)))
        case Want(ids):
            yield from _entries(ledger, split_ids(ids))
            yield Done()
        case Entries() | Done():
            return
        case _:
            raise ProtocolError(Drop.MALFORMED, "unexpected message")


def _entries(ledger: Ledger, ids: Iterable[bytes]) -> Iterator[Entries]:
    return in_batches(entry.raw for i in ids if (entry := ledger.find(i)))
