"""Spreads new ledger entries. A few peers get each entry; a few others get only its ID and fetch it if needed.

Each node forwards a new entry to random peers and to its neighbours in the ring of live peers
(`Membership.neighbours`). Random peers make it fast. The ring makes it complete: without packet loss every node gets
the entry, whereas random choice alone would miss one node in twenty. Announcements repair loss, then `anti_entropy`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from math import inf

from kairos_core.errors import ProtocolError
from kairos_core.gossip.callbacks import Send
from kairos_core.gossip.failure_detector import FailureDetector
from kairos_core.gossip.join_catchup import JoinCatchup
from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.wire import MAX_BODY, MAX_PUSH, Bulk, Have, Pull, in_datagrams
from kairos_core.ledger.entry import SHORT_ID, Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter

PUSH_FANOUT = 3
"""Peers that get a new entry immediately: our ring successor and random ones. More: fewer hops, more duplicates."""

ANNOUNCE_FANOUT = 2
"""Additional peers that get only the ID of a new entry: our predecessor in the ring and random others. A higher value
repairs loss sooner, at 8 bytes per peer and entry, or 78 if the ID is sent alone."""

ANNOUNCE_DELAY = 0.1
"""Seconds until the ids of new entries are announced; most peers hold the entries by then and need not pull them."""

EAGER_BYTES = 512
"""Maximum bytes of an entry that is pushed unrequested. Pushes are wasted on peers that already have the entry."""

PULL_AGAIN = 1.0
"""Seconds until a missing entry is asked for again by datagram."""

FETCH_AGAIN = 5.0
"""Seconds until a missing entry is asked for again over a stream, which may have to wait for other streams."""

ANNOUNCED_RATE = 512.0
"""Entries per second that are announced after they came over a stream. Most need no announcement: a joining node
receives entries that all others have, and after a partition heals, digests reveal the rest."""

ANNOUNCED_BURST = 2048.0
"""Entries from streams that are announced in one burst."""

MAX_ASKED = 8192
"""Maximum outstanding requests for entries. Bounds memory if a member announces entries that it does not have."""

ANSWER_RATE = 65_536.0
"""Bytes per second of entries and cells that one peer gets in response to its datagrams. The limit hinders
amplification attacks that replay a short request from a victim's address. A peer that needs more uses a stream."""

ANSWER_BURST = 131_072.0
"""Bytes of such responses that one peer gets in one burst."""

_IDS = MAX_BODY // SHORT_ID

_Target = tuple[PeerId, Address]

WantStream = Callable[[MemberState, Address, tuple[bytes, ...], tuple[bytes, ...]], None]
"""Requests a stream to a member, with the IDs of the entries to send and to fetch; both empty for a full sync."""


class Disseminator:
    """Forwards new entries to peers, and fetches entries that are too large for datagrams over a stream."""

    def __init__(
        self, ledger: Ledger, membership: Membership, prober: FailureDetector, send: Send, want_stream: WantStream
    ) -> None:
        self.newcomers = JoinCatchup()
        self.budget = RateLimiter(ANSWER_RATE, ANSWER_BURST)
        self._announced = RateLimiter(ANNOUNCED_RATE, ANNOUNCED_BURST)
        self._ledger = ledger
        self._membership = membership
        self._detector = prober
        self._send = send
        self._want_stream = want_stream
        self._new: list[tuple[Entry, set[PeerId | None], float]] = []  # with its holders, and when it came
        self._late: deque[tuple[float, Address, bytes]] = deque()
        self._asked: dict[bytes, float] = {}  # by datagram: id, and until when not to ask again
        self._fetched: dict[bytes, float] = {}  # over a stream: id, and until when not to ask again

    def disseminate(self, entry: Entry, sender: PeerId | None, now: float) -> None:
        """Queue a new entry, written locally or received by datagram, so that `push_new` sends it to peers."""
        holders = {sender, entry.author}
        self.newcomers.note(entry.short_id, holders, now)
        self._new.append((entry, holders, now))

    def push_new(self) -> None:
        """Send the queued ledger entries to some peers, and announce the entry IDs to other peers.

        All go to the same peers and share datagrams, so the busier a node is, the less each entry costs it.
        """
        new = self._new
        self._new = []
        new = [each for each in new if self._ledger.find(each[0].short_id) is not None]  # not replaced meanwhile
        if not new:
            return
        push, announce = self._targets(set.intersection(*(holders for _, holders, _ in new)))
        due = new[-1][2] + ANNOUNCE_DELAY
        for peer, address in (*push, *announce):
            entries = [entry for entry, holders, _ in new if peer not in holders]
            self._announce([entry for entry in entries if len(entry.raw) > EAGER_BYTES], [address])
            small = [entry for entry in entries if len(entry.raw) <= EAGER_BYTES]
            if (peer, address) in push:
                for message in in_datagrams(entry.raw for entry in small):
                    self._send(message, address)
            else:
                self._late.extend((due, address, entry.short_id) for entry in small)

    def announce(self, entries: list[Entry], sender: PeerId, now: float) -> None:
        """Announce only the IDs of entries that came over a stream, because most peers already have these entries."""
        for entry in entries:
            self.newcomers.note(entry.short_id, {sender, entry.author}, now)
        if self._announced.has(None, len(entries), now):
            self._announced.spend(None, len(entries), now)
            push, _ = self._targets({sender})
            self._announce(entries, [address for _, address in push])

    def is_asked(self, short_id: bytes, now: float) -> bool:
        """Return True if we requested an entry by datagram in the last PULL_AGAIN seconds."""
        return self._asked.get(short_id, now) > now

    def ask(self, ids: Iterable[bytes], source: Address, now: float) -> None:
        """Request missing entries from a peer by datagram, unless they were requested recently."""
        missing = self._missing(ids, now, self._asked, self._fetched)
        self._asked.update(dict.fromkeys(missing, now + PULL_AGAIN))
        for at in range(0, len(missing), _IDS):
            self._send(Pull(missing[at : at + _IDS]), source)

    def receive_bulk(self, member: MemberState, ids: Iterable[bytes], source: Address, now: float) -> None:
        """Handle an announcement of entries that are too large for datagrams, and fetch the missing ones over a stream.

        A peer may also answer a PULL this way, so entries that were just requested by datagram are fetched too.
        """
        missing = self._missing(ids, now, self._fetched)
        if missing:
            self._fetched.update(dict.fromkeys(missing, now + FETCH_AGAIN))
            self._want_stream(member, source, (), missing)

    def receive_pull(self, member: MemberState, ids: Iterable[bytes], source: Address, now: float) -> None:
        """Answer a peer's PULL with the entries that it asks for. Raises ProtocolError (greedy)."""
        self.give(member, [entry for short_id in ids if (entry := self._ledger.find(short_id))], source, now)

    def give(self, member: MemberState, entries: Iterable[Entry], to: Address, now: float) -> None:
        """Send a peer the ledger entries it lacks, within its rate limit. Raises ProtocolError (greedy)."""
        large: list[bytes] = []
        for push in in_datagrams(self._small(entries, large)):
            # The budget may be overdrawn by one datagram; the peer then waits until it is back at zero.
            if not self.budget.has(member.peer, 0.0, now):
                raise ProtocolError(Drop.GREEDY)
            self.budget.spend(member.peer, sum(map(len, push.entries)), now)
            self._send(push, to)
        if large:
            self._send(Bulk(tuple(large)), to)

    def _small(self, entries: Iterable[Entry], large: list[bytes]) -> Iterator[bytes]:
        for entry in entries:
            if len(entry.raw) <= MAX_PUSH:
                yield entry.raw
            else:
                large.append(entry.short_id)

    def handle_timer(self, now: float) -> None:
        """Send the announcements that are due, and forget requests that got no answer."""
        ready: dict[Address, list[bytes]] = {}
        while self._late and self._late[0][0] <= now:
            _, address, short_id = self._late.popleft()
            if self._ledger.find(short_id) is not None:
                ready.setdefault(address, []).append(short_id)
        for address, ids in ready.items():
            self._send_ids(Have, ids, address)
        for address, ids in self.newcomers.to_send(now):
            self._send_ids(Have, [i for i in ids if self._ledger.find(i) is not None], address)
        self._asked = {short_id: until for short_id, until in self._asked.items() if until > now}
        self._fetched = {short_id: until for short_id, until in self._fetched.items() if until > now}

    def next_timer(self) -> float:
        """Return when `handle_timer` is next due (monotonic seconds)."""
        return min(self._late[0][0] if self._late else inf, self.newcomers.due)

    def _missing(self, ids: Iterable[bytes], now: float, *asked: dict[bytes, float]) -> tuple[bytes, ...]:
        """Return up to MAX_ASKED IDs of entries that this node lacks and has not requested recently."""
        lacking = (i for i in ids if not self._ledger.knows(i) and all(each.get(i, 0.0) <= now for each in asked))
        return tuple(islice(lacking, MAX_ASKED - len(asked[0])))

    def _announce(self, entries: list[Entry], addresses: Iterable[Address]) -> None:
        small = [entry.short_id for entry in entries if len(entry.raw) <= MAX_PUSH]
        large = [entry.short_id for entry in entries if len(entry.raw) > MAX_PUSH]
        for address in addresses:
            self._send_ids(Have, small, address)
            self._send_ids(Bulk, large, address)

    def _send_ids(self, kind: type[Have | Bulk], ids: list[bytes], address: Address) -> None:
        for at in range(0, len(ids), _IDS):
            self._send(kind(tuple(ids[at : at + _IDS])), address)

    def _targets(self, without: set[PeerId | None]) -> tuple[list[_Target], list[_Target]]:
        """Choose the peers that get a whole new entry, and the peers that get only the entry's ID.

        In a small network, every peer is chosen.
        """
        before, after = self._membership.neighbours()
        picked = {m.peer: m for m in (after, before) if m is not None and m.peer not in without}
        wanted = PUSH_FANOUT + ANNOUNCE_FANOUT - len(picked)
        drawn = self._detector.some_living(wanted, without=without.union(picked))
        others = [(m.peer, address) for m in drawn if (address := m.address)]
        push = []
        announce = []
        # The push to the next peer in the ring is what makes an entry reach every node.
        if after is not None and after.peer in picked and after.address:
            push.append((after.peer, after.address))
        if before is not None and before is not after and before.peer in picked and before.address:
            announce.append((before.peer, before.address))
        rest = PUSH_FANOUT - len(push)
        push += others[:rest]
        announce += others[rest : rest + ANNOUNCE_FANOUT - len(announce)]
        while len(push) < PUSH_FANOUT and announce:  # too few peers for both: push to all of them
            push.append(announce.pop())
        return push, announce
