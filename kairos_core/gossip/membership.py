"""The membership table: the state of each peer, and the rules by which membership updates change it.

Source: Das, Gupta, Motivala 2002, "SWIM", section 4.2 (suspicion and the order of updates). A member is unknown (only
in the ledger), alive, suspect or dead. Of two updates the higher incarnation wins, and within one incarnation the worse
state. Only the member itself raises its incarnation, to refute an update about it. Direct proof (an answer to our fresh
nonce, a message on an authenticated stream) overrides the updates of other nodes.

An update may fail to reach one node in a thousand. So each ping carries a *census*: the XOR of the tags of the peers
that its sender considers alive. If two nodes disagree about one peer, their censuses differ by that peer's tag, and the
node that notices probes the peer. If they disagree about many, a full census reveals nothing. So the ping's nonce
selects a sample: all peers, or about a half, a quarter, … of them. With up to about a hundred differences, at least one
sample in six contains exactly one. Source: Eppstein, Goodrich, Uyeda, Varghese 2011, "What's the Difference?", section
3.2 (strata; ours have one cell, and are redrawn for each ping).

Liveness is separate from the ledger and never affects a merge. `failure_detector` sends the probes.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import log10

from kairos_core.errors import ProtocolError
from kairos_core.gossip.wire import TAG, Life, MembershipUpdate
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop

SUSPICION = 1.2
"""Seconds that a suspect has to refute a suspicion, multiplied by log10 of the members: the time for an update to reach
all nodes grows that way (SWIM, section 4.2). A higher value tolerates more loss and longer stalls, but detects dead
members later."""

MIN_SUSPICION = 1.5
"""The minimum suspicion timeout in seconds: enough for another probe with helpers, which takes one second."""

PROOF = 3.0
"""Seconds after a direct answer during which a relay cannot take over, even if the direct path has just broken."""

MAX_ROUND_TRIP_GROWTH = 1.25
"""The maximum factor by which one probe raises a member's round-trip time. Dampens single slow answers."""

MAX_CANDIDATES = 8
"""Maximum addresses tried for one peer. Limits the traffic that a member can direct to arbitrary addresses."""

DEPTHS = 8
"""Number of census sample sizes, from all live peers down to one in 128. More sizes would resolve over a hundred
differences, but find a single difference later: it now shows in a quarter of the pings."""

_MASK = (1 << 64) - 1

MAX_LEAP = 1 << 20
"""The most by which an update may raise a known incarnation. An incarnation is a start time in seconds, so this is 12
days. Stops a member from exhausting another's incarnations with one forged message."""


@dataclass(slots=True, eq=False)
class MemberState:
    """One peer: its addresses and its state. Times are monotonic seconds."""

    peer: PeerId
    tag: bytes
    candidates: list[Address] = field(default_factory=list)
    life: Life = Life.UNKNOWN
    incarnation: int = 0
    heard: float = -1e9
    suspected: float = -1e9  # since when
    misses: int = 0
    next_probe: float = float("inf")
    due: float = float("inf")  # when the failure detector must next handle it
    probe: tuple[int, float, bool] | None = None  # nonce, deadline, whether no second try follows
    search: int | None = None  # nonce of the ping that tests a direct path while a relay is in use
    direct_at: float = -1e9  # when a direct address last worked
    round_trip: float | None = None  # seconds, by probes
    witness: MemberState | None = field(default=None, repr=False)  # a peer that reaches it while we do not
    probed_at: float = -1e9  # when that probe began
    overdue: tuple[tuple[int, float], ...] = ()  # nonce and start of the last probes without a direct answer
    timeout_scale: float = 1.0  # above 1 while its answers come late; see `late_answers`
    is_metered: bool = False  # its entry asks for fewer probes; see `metered_probes`
    last_source: Address | None = None  # the last address that worked
    published: tuple[Address, ...] = ()  # in its latest entry
    is_direct: bool = False  # its last answer came without a relay or a helper

    def took(self, seconds: float) -> None:
        """Update the peer's round-trip time with a new measurement.

        One slow answer raises the value only by a limited factor, because the peer may just have been busy.
        """
        known = self.round_trip
        self.round_trip = seconds if known is None else min(seconds, known * MAX_ROUND_TRIP_GROWTH)

    def end_probe(self) -> None:
        """End the current probe, and remember it in case its answer still comes."""
        if self.probe is not None:
            self.overdue = (*self.overdue[-3:], (self.probe[0], self.probed_at))
            self.probe = None

    @property
    def alive(self) -> bool:
        """True if the peer is alive, or is suspected of failure but not yet declared dead."""
        return self.life in (Life.ALIVE, Life.SUSPECT)

    @property
    def address(self) -> Address | None:
        """The peer's address that answered most recently or, if none answers, the next address to try."""
        if self.alive and self.last_source is not None:
            is_relayed = self.last_source.is_detour and self.witness is None
            if self.is_direct or is_relayed:
                return self.last_source
        return self.probe_address

    @property
    def probe_address(self) -> Address | None:
        """The address to ping next. It changes whenever an answer is late, so it may be unreachable from here."""
        return self.candidates[0] if self.candidates else None

    @property
    def update(self) -> MembershipUpdate:
        """The membership update that we send about this peer."""
        return MembershipUpdate(self.life, self.incarnation, self.tag)

    def learn(self, addresses: Iterable[Address]) -> None:
        """Append new addresses to the list of addresses at which to try this peer."""
        known = dict.fromkeys((*self.candidates, *addresses))
        self.candidates = list(known)[:MAX_CANDIDATES]

    def use_published(self, addresses: Sequence[Address]) -> None:
        """Replace the addresses from the peer's previous entry. Otherwise old addresses would crowd out new ones."""
        if tuple(addresses) == self.published:
            return
        withdrawn = {*self.published} - {*addresses, self.last_source}
        others = [each for each in self.candidates[1:] if each not in withdrawn]
        first = [each for each in self.candidates[:1] if each not in withdrawn or not addresses]
        self.candidates = list(dict.fromkeys((*first, *addresses, *others)))[:MAX_CANDIDATES]
        self.published = tuple(addresses)

    def prefer(self, address: Address, now: float) -> None:
        """Try this working address first from now on, unless it is relayed and a direct address worked recently."""
        if address.is_detour and now < self.direct_at + PROOF:
            self.learn([address])
            return
        self.is_direct = not address.is_detour
        if self.is_direct:
            self.direct_at = now
        self.last_source = address
        if self.probe_address != address:
            others = (known for known in self.candidates if known != address)
            self.candidates = [address, *others][:MAX_CANDIDATES]


class Membership:
    """The table of all other peers, ordered in a ring by short ID (tag). `ours` is this node's own tag."""

    def __init__(self, ours: bytes) -> None:
        self.members: dict[PeerId, MemberState] = {}
        self.dead: dict[PeerId, MemberState] = {}
        self.is_metered = False  # whether this node is on a metered link
        self._ours = ours
        self._by_tag: dict[bytes, MemberState] = {}
        self._ring: list[bytes] = []  # the tags of live peers, sorted
        self._census = int.from_bytes(ours)  # of the whole ring and us
        self._alive_peers: frozenset[PeerId] | None = None  # a cache; None after a peer died or returned

    def add(self, peer: PeerId, tag: bytes, addresses: Sequence[Address]) -> tuple[MemberState, bool]:
        """Add a peer, or new addresses of a known peer. Return its state, and whether the peer is new."""
        member = self.members.get(peer)
        is_new = member is None
        if member is None:
            member = self.members[peer] = self._by_tag[tag] = MemberState(peer, tag)
        member.learn(addresses)
        return member, is_new

    def forget(self, peer: PeerId) -> None:
        """Drop a peer whose ledger entry is gone."""
        member = self.members.get(peer)
        if member is not None:
            self.become(member, Life.UNKNOWN)
            del self.members[peer], self._by_tag[member.tag]

    def by_tag(self, tag: bytes) -> MemberState | None:
        return self._by_tag.get(tag)

    def alive(self) -> list[MemberState]:
        """Return the peers that are alive, as far as we know. The cost grows with their number."""
        return [self._by_tag[tag] for tag in self._ring]

    @property
    def alive_peers(self) -> frozenset[PeerId]:
        """The IDs of the peers that are believed to be alive. The set is cached until it changes."""
        if self._alive_peers is None:
            self._alive_peers = frozenset(member.peer for member in self.alive())
        return self._alive_peers

    @property
    def size(self) -> int:
        """The number of live nodes, including this one."""
        return len(self._ring) + 1

    def living(self, place: int) -> MemberState:
        """Return the live peer at an index (0 to size - 2) in the list sorted by tag. Takes constant time."""
        return self._by_tag[self._ring[place]]

    def ahead(self, distance: int) -> MemberState:
        """Return the next live peer after this node in ID order, skipping `distance` peers.

        At least one peer must be alive.
        """
        return self.living((bisect_left(self._ring, self._ours) + distance) % len(self._ring))

    def neighbours(self) -> tuple[MemberState | None, MemberState | None]:
        """Return the two live peers just before and after this node in the ring of peers, which is sorted by ID.

        The ring is ordered by tag, so all nodes agree on it, and an entry forwarded to each neighbour reaches all
        nodes.
        """
        if not self._ring:
            return None, None
        at = bisect_left(self._ring, self._ours)
        return self.living(at - 1), self.living(at % len(self._ring))

    def census(self, nonce: int) -> bytes:
        """Return a checksum of the short IDs of a sample of the live nodes, which may include this node.

        The nonce's lowest three bits are the sample's depth; the other bits, with a 1 appended, are a factor. A tag is
        in the sample if tag x factor modulo 2^64 is below 2^(64 - depth). Takes 0.1 us per live node.
        """
        depth = nonce % DEPTHS
        if depth == 0:
            return self._census.to_bytes(TAG)
        factor = nonce // DEPTHS << 1 | 1
        bound = 1 << (64 - depth)
        counted = 0
        for tag in (*self._ring, self._ours):
            number = int.from_bytes(tag)
            if number * factor & _MASK < bound:
                counted ^= number
        return counted.to_bytes(TAG)

    def odd_one(self, nonce: int, census: bytes) -> MemberState | None:
        """Find the one member that this node and a peer disagree about, from their checksums of live nodes.

        Returns None if there is no such member, or several. The chance that two differences look like the tag of a
        third member is the number of members in 2^64.
        """
        differs = int.from_bytes(self.census(nonce)) ^ int.from_bytes(census)
        return self._by_tag.get(differs.to_bytes(TAG)) if differs else None

    @property
    def suspicion(self) -> float:
        """The seconds that a suspected member has to prove that it is alive. Depends on the network size."""
        return max(MIN_SUSPICION, SUSPICION * log10(self.size + 1))

    def become(self, member: MemberState, life: Life) -> None:
        """Set a member's state, and update the ring and the checksum of live nodes (census) to match."""
        was_alive = member.alive
        member.life = life
        if member.alive is not was_alive:
            self._alive_peers = None
            self._census ^= int.from_bytes(member.tag)
        if member.alive and not was_alive:
            insort(self._ring, member.tag)
        elif was_alive and not member.alive:
            del self._ring[bisect_left(self._ring, member.tag)]
        if life is Life.DEAD:
            member.is_direct = False
            self.dead[member.peer] = member
        else:
            self.dead.pop(member.peer, None)

    def saw(self, member: MemberState, now: float, incarnation: int | None = None) -> bool:
        """Mark a member as alive. Return True if this ends a suspicion, in which case peers must be told."""
        was = member.life
        then = member.incarnation
        member.heard = now
        member.misses = 0
        if incarnation is not None:
            member.incarnation = incarnation
        self.become(member, Life.ALIVE)
        return was in (Life.SUSPECT, Life.DEAD) and member.incarnation > then

    def suspect(self, member: MemberState, now: float) -> None:
        """Mark a live member as suspect."""
        if member.life is Life.ALIVE:
            self.become(member, Life.SUSPECT)
            member.suspected = now

    def believe(self, member: MemberState, update: MembershipUpdate, now: float) -> bool:
        """Apply a membership update; return whether it was new to us. Raises ProtocolError (bad_news)."""
        # The incarnation is still unknown (0) for a member that we have seen only on a stream.
        if member.incarnation and update.incarnation > member.incarnation + MAX_LEAP:
            raise ProtocolError(Drop.BAD_NEWS, "incarnation")
        if update.life is Life.ALIVE:
            return self._apply_alive(member, update)
        # Only a live member can be declared dead; a dead one stays dead until a higher incarnation.
        if not member.alive or update.incarnation < member.incarnation:
            return False
        is_newer = update.incarnation > member.incarnation or member.life < update.life
        if update.life is Life.DEAD and now - member.heard > self.suspicion:
            member.incarnation = update.incarnation
            self.become(member, Life.DEAD)
        elif is_newer and member.life is Life.ALIVE:  # reported dead, but it has just answered us: probe it
            member.incarnation = update.incarnation
            self.suspect(member, now)
        return is_newer

    def _apply_alive(self, member: MemberState, update: MembershipUpdate) -> bool:
        if update.incarnation <= member.incarnation and member.life is not Life.UNKNOWN:
            return False
        member.incarnation = update.incarnation
        if member.life is not Life.UNKNOWN:  # an unknown member must answer our own probe first
            self.become(member, Life.ALIVE)
        return True
