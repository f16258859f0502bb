"""Anti-entropy: syncs two ledgers with a few datagrams, or over a stream if the difference is large.

An ACK with a different digest starts a comparison. We request the first cells of the peer's sketch, and double their
number until the difference can be decoded (`sketch`). Then we send the entries that the peer lacks and request those
that we lack. We compare with one peer at a time, so that an empty node does not get the same ledger from all.

A malicious peer costs little: each round requests a bounded number of cells, and rounds that bring no new entry cause
exponential backoff.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from kairos_core.errors import ProtocolError
from kairos_core.gossip.callbacks import Send
from kairos_core.gossip.dissemination import Disseminator, WantStream
from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.wire import MAX_CELLS, Cells, Compare
from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.sketch import CELLS, decode_cells
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop

FIRST_CELLS = 32
"""Cells requested in the first round: 512 bytes, enough for ten differences. More would be wasted on small ones."""

QUIET_TIME = 0.4
"""Seconds without a new entry after which a difference is attributed to packet loss instead of entries in transit."""

LOSS_TIMEOUT = 2.0
"""Seconds after which a difference is attributed to packet loss even if new entries keep arriving."""

CELLS_TIMEOUT = 1.0
"""Seconds to wait for cells before asking again, and for a stream to begin."""

MAX_TRIES = 2
"""Requests for the same cells before the two ledgers are compared over a stream instead."""

FILL_TIMEOUT = 2.0
"""Seconds after its last new entries for which a stream counts as active. Meanwhile this node starts no comparison and
tells peers to retry later; otherwise each peer would resend its ledger to a node that takes seconds to verify it. A
higher value tolerates slower machines, but waits longer for a peer that has stopped sending."""

STREAM_TIMEOUT = 10.0
"""Seconds until a sync over a stream counts as failed."""

RETRY_AFTER = 2.0
"""Seconds until the next comparison with a peer. The pause doubles after each round without a new entry, until the
digests match. That limits the work caused by a forged digest, or by a ledger with entries that this node rejects."""

MAX_RETRY_AFTER = 32.0
"""The longest pause, in seconds, between two comparisons with a peer whose digest differs."""

MAX_GIVEN_BYTES = 16 * 1024
"""Maximum bytes of entries to send in datagrams. More needs a stream, which has flow control."""

MAX_WANTED = 64
"""Maximum entries to request by datagram. More are requested over a stream."""


@dataclass
class Comparison:
    """The state of a comparison with a peer's ledger: its digest, and the parts of its summary received so far."""

    member: MemberState
    address: Address
    deadline: float = inf
    size: int = FIRST_CELLS
    digest: bytes = b""
    tries: int = 1
    blocks: dict[int, list[int]] = field(default_factory=dict)

    def missing(self) -> list[tuple[int, int]]:
        """Return the parts of the peer's ledger summary (sketch) that are still missing, as (start, count)."""
        small = range(FIRST_CELLS, min(self.size, MAX_CELLS), FIRST_CELLS)
        starts = [0, *small, *range(MAX_CELLS, self.size, MAX_CELLS)]
        return [(at, FIRST_CELLS if at < MAX_CELLS else MAX_CELLS) for at in starts if at not in self.blocks]

    def prefix(self) -> list[int]:
        return [cell for at in sorted(self.blocks) for cell in self.blocks[at]]


class AntiEntropy:
    """Compares our ledger with those of peers, and requests a stream if the difference is large."""

    def __init__(
        self, ledger: Ledger, disseminator: Disseminator, ours: bytes, send: Send, want_stream: WantStream
    ) -> None:
        self._ledger = ledger
        self._disseminator = disseminator
        self._ours = ours
        self._send = send
        self._want_stream = want_stream
        self._current: Comparison | None = None
        self._streaming_until = -1e9
        self._filling_until = -1e9
        self._is_new = True  # no sync with any peer has completed yet
        self._differed: float | None = None  # since when our digest differs from some peer's
        self._last_change = -1e9
        self._backoff: dict[PeerId, tuple[int, float]] = {}  # comparisons without a new entry, next due time

    # -- events -------------------------------------------------------------------------------------------------

    def changed(self, sender: PeerId | None, now: float) -> None:
        """Record that an entry from `sender` has changed the ledger. A `sender` of None means this node."""
        self._last_change = now
        if sender in self._backoff:
            self._backoff[sender] = (0, min(self._backoff[sender][1], now + RETRY_AFTER))

    def filled(self, now: float) -> None:
        """Pause ledger comparisons, because a stream has delivered many new entries and may deliver more."""
        self._filling_until = now + FILL_TIMEOUT

    def synced(self) -> None:
        """Record that a sync over a stream has finished."""
        self._streaming_until = self._filling_until = -1e9
        self._is_new = False

    def forget(self, peer: PeerId) -> None:
        self._backoff.pop(peer, None)

    def compare(self, member: MemberState, digest: bytes, address: Address, now: float) -> None:
        """Start a comparison with a peer's ledger if its checksum (from an ACK) suggests that entries were lost."""
        if digest == self._ledger.digest:
            self._backoff.pop(member.peer, None)
            self._differed = None
            self._is_new = False
            return
        if self._differed is None:
            self._differed = now
        # A new node lacks old entries, which are no longer pushed.
        is_loss = self._is_new or now - self._last_change > QUIET_TIME or now - self._differed > LOSS_TIMEOUT
        if is_loss and self._is_free(now) and self._backoff.get(member.peer, (0, now))[1] <= now:
            self._note_try(member.peer, now)
            self._current = Comparison(member, address)
            self._ask(self._current, now)

    def may_stream(self, now: float) -> bool:
        """Return True if a sync stream may be opened now. If so, also mark the sync as in progress."""
        if now < max(self._streaming_until, self._filling_until):
            return False
        self._streaming_until = now + STREAM_TIMEOUT
        return True

    # -- messages -----------------------------------------------------------------------------------------------

    def receive_compare(self, member: MemberState, asked: Compare, source: Address, now: float) -> None:
        """Answer a COMPARE request with part of our ledger's summary. Raises ProtocolError (greedy, malformed)."""
        cells = self._ledger.sketch.encode(asked.start, asked.count)
        if now < self._filling_until:
            self._send(Cells(self._ledger.digest, asked.start, b""), source)
            return
        if not cells:
            raise ProtocolError(
                Drop.MALFORMED, "the peer requested ledger synchronization data at a position that does not exist"
            )
        if not self._disseminator.budget.has(member.peer, 0.0, now):
            raise ProtocolError(Drop.GREEDY)
        self._disseminator.budget.spend(member.peer, len(cells), now)
        self._yield_to(member, now)
        self._send(Cells(self._ledger.digest, asked.start, cells), source)

    def receive_cells(self, member: MemberState, message: Cells, now: float) -> None:
        """Handle part of a peer's ledger summary (sketch). Raises ProtocolError (replayed, malformed, bad_sketch)."""
        current = self._current
        if current is None or current.member is not member:
            raise ProtocolError(Drop.REPLAYED, "cells")
        if not message.cells or (current.digest and current.digest != message.digest):
            self._current = None  # the peer's ledger is changing; compare again later
            return
        wanted = dict(current.missing())
        cells = decode_cells(message.cells)
        if message.start not in wanted:
            return
        if len(cells) != wanted[message.start]:
            raise ProtocolError(Drop.MALFORMED, "cells")
        current.digest = message.digest
        current.blocks[message.start] = cells
        if not current.missing():
            self._decode(current, now)

    def _decode(self, current: Comparison, now: float) -> None:
        try:
            difference = self._ledger.sketch.difference(current.prefix())
        except ProtocolError:
            self._current = None
            raise
        if difference is not None:
            self._current = None
            self._exchange_difference(current, difference, now)
        elif current.size >= CELLS:
            self._current = None
            self._stream(current, (), (), now)
        else:
            current.size = 2 * current.size
            current.tries = 1
            self._ask(current, now)

    def _exchange_difference(self, current: Comparison, difference: set[bytes], now: float) -> None:
        """Send the entries that the peer lacks, and request those that we lack. Use datagrams if there are few."""
        self._is_new = False
        ids = sorted(difference)  # set order differs between processes, and a simulation seed must be repeatable
        held = {short_id: entry for short_id in ids if (entry := self._ledger.find(short_id))}
        lacking = tuple(short_id for short_id in ids if not self._ledger.knows(short_id))
        if len(lacking) <= MAX_WANTED and sum(len(entry.raw) for entry in held.values()) <= MAX_GIVEN_BYTES:
            self._disseminator.ask(lacking, current.address, now)
            self._disseminator.give(current.member, held.values(), current.address, now)
        else:
            self._stream(current, tuple(held), lacking, now)

    def _yield_to(self, member: MemberState, now: float) -> None:
        """Delay this node's ledger comparison while the peer runs its own comparison.

        If both nodes have already begun, the node with the lower short ID continues.
        """
        times, due = self._backoff.get(member.peer, (0, 0.0))
        self._backoff[member.peer] = (times, max(due, now + CELLS_TIMEOUT))
        if self._current is not None and self._current.member is member and member.tag < self._ours:
            self._current = None

    # -- time ---------------------------------------------------------------------------------------------------

    def handle_timer(self, now: float) -> None:
        """Request lost parts of a peer's ledger summary again. After MAX_TRIES, sync over a stream instead."""
        current = self._current
        if current is None or now < current.deadline:
            return
        if current.tries < MAX_TRIES:
            current.tries += 1
            self._ask(current, now)
        else:
            self._current = None
            self._stream(current, (), (), now)

    def next_timer(self) -> float:
        """Return when `handle_timer` is next due (monotonic seconds)."""
        return self._current.deadline if self._current else inf

    def _is_free(self, now: float) -> bool:
        return self._current is None and now >= max(self._streaming_until, self._filling_until)

    def _note_try(self, peer: PeerId, now: float) -> None:
        times, _ = self._backoff.get(peer, (0, 0.0))
        self._backoff[peer] = (times + 1, now + min(MAX_RETRY_AFTER, RETRY_AFTER * 2.0**times))

    def _ask(self, current: Comparison, now: float) -> None:
        current.deadline = now + CELLS_TIMEOUT * current.member.timeout_scale
        for start, count in current.missing():
            self._send(Compare(start, count), current.address)

    def _stream(self, current: Comparison, give: tuple[bytes, ...], want: tuple[bytes, ...], now: float) -> None:
        if self.may_stream(now):
            self._want_stream(current.member, current.address, give, want)
