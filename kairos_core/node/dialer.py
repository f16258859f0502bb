"""Decides which peer addresses a node connects to, and which ledger entries it syncs over each connection."""

from __future__ import annotations

from dataclasses import dataclass

from kairos_core.gossip.state_machine import Gossip
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter

MAX_WAITING = 128
"""Maximum dials in progress or queued. Bounds memory during a flood of forged announcements."""

DIAL_AGAIN = 5.0
"""Seconds until an address that did not lead to a peer is dialled again."""

MAX_REMEMBERED = 1024
"""Maximum addresses for which the result of the last dial is remembered. Bounds memory during a flood."""

ENOUGH = 10
"""With this many live peers, members already in the ledger are only probed, not dialed. Without this bound a thousand
nodes that discover each other would open a million streams; a lower bound takes more hops to meet the network."""

DISCOVERY_RATE = 0.1
"""Discovered addresses that are dialed each second once ENOUGH peers are known. The others get only a datagram, which
introduces two nodes just as well. Most are further addresses of known peers, and a TLS handshake costs ten times
more."""


@dataclass(frozen=True, slots=True)
class SyncRequest:
    """The IDs of the ledger entries to send (`give`) and fetch (`want`). If both are empty, sync the whole ledger."""

    give: tuple[bytes, ...] = ()
    want: tuple[bytes, ...] = ()


WHOLE = SyncRequest()


@dataclass(frozen=True, slots=True)
class Dial:
    """A request to open a stream to an address."""

    address: Address
    errand: SyncRequest | None  # the sync request; None if the address was only discovered
    is_heard: bool  # True if the peer is known to be responding


class Dialer:
    """Tracks one node's outgoing streams: new dials, dials in progress, and the results of earlier ones."""

    def __init__(self, gossip: Gossip) -> None:
        self.has_greeted = False
        self.dials: tuple[Dial, ...] = ()  # for the next `Ready`
        self._gossip = gossip
        self._dialling: dict[tuple[Address, bool], None] = {}  # oldest first
        self._waiting: dict[Address, SyncRequest] = {}  # requests queued behind the running one
        self._not_before: dict[Address, float] = {}
        self._leads_to: dict[Address, PeerId] = {}
        self._limit = RateLimiter(DISCOVERY_RATE, 1.0)
        self._within_limit: Address | None = None  # the last address that the limit let through

    def found(self, address: Address, now: float) -> bool:
        """Dial a discovered address, unless the peer there is already known or will become known through gossip.

        Returns True if a hello should be sent to the address.
        """
        if not self._is_needed(address) or now < self.not_before(address):
            return False
        if self._has_enough:
            if not self._limit.has(None, 1.0, now):
                return True
            self._limit.spend(None, 1.0, now)
            self._within_limit = address
        return self._begin(address, None, is_heard=False)

    @property
    def _has_enough(self) -> bool:
        return self.has_greeted and len(self._gossip.membership.members) > ENOUGH

    def reconcile(self, address: Address, errand: SyncRequest = WHOLE) -> None:
        """Open a sync session to an address. Further requests for that address are queued until it ends.

        A dial from before a partition healed may hang for another ten seconds, so requests for a responding peer do not
        wait for it.
        """
        self._begin(address, errand, is_heard=errand != WHOLE or self.lives(address))

    def not_before(self, address: Address) -> float:
        """Return the time until which the node ignores a discovered address because connecting to it has failed."""
        return self._not_before.get(address, 0.0)

    def lives(self, address: Address) -> bool:
        """Return True if a live peer has this address."""
        return any(member.alive and member.address == address for member in self._gossip.membership.members.values())

    def is_wanted(self, dial: Dial) -> bool:
        """Return True if a queued connection is still needed. Gossip may have found the peer in the meantime."""
        if dial.errand is not None:
            return True
        if len(self._gossip.membership.members) > ENOUGH and dial.address != self._within_limit:
            return not self.has_greeted and dial.address == self._first_discovered()
        return self._is_needed(dial.address)

    def _first_discovered(self) -> Address | None:
        return next((address for address, is_heard in self._dialling if not is_heard), None)

    def connected(self, dial: Dial, peer: PeerId) -> None:
        """Remember which peer answered at the dialled address."""
        remember(self._leads_to, dial.address, peer)

    def failed(self, dial: Dial, now: float) -> None:
        """Record that a dial has failed."""
        remember(self._not_before, dial.address, now + DIAL_AGAIN)

    def ended(self, dial: Dial) -> None:
        """Finish a dial, successful or not, and start the next sync request that is queued for its address."""
        self._dialling.pop((dial.address, dial.is_heard), None)
        if dial.is_heard and dial.address in self._waiting:
            self._begin(dial.address, self._waiting.pop(dial.address), is_heard=True)

    def _is_needed(self, address: Address) -> bool:
        if not self.has_greeted:  # only a stream's hello carries the peer's time
            return True
        membership = self._gossip.membership
        known = self._leads_to.get(address)
        has_enough = membership.size > ENOUGH
        return not any(
            address in member.candidates or member.peer == known
            for member in membership.members.values()
            if member.alive or has_enough
        )

    def _begin(self, address: Address, request: SyncRequest | None, *, is_heard: bool) -> bool:
        if (address, is_heard) in self._dialling:
            if is_heard and request is not None:
                self._waiting[address] = _merge_requests(self._waiting.get(address), request)
            return False
        if len(self._dialling) >= MAX_WAITING:
            self._gossip.drops[Drop.TOO_MANY_SESSIONS] += 1
            return False
        self._dialling[address, is_heard] = None
        self.dials += (Dial(address, request, is_heard),)
        return True


def _merge_requests(one: SyncRequest | None, other: SyncRequest) -> SyncRequest:
    """Merge two ledger sync requests. If either asks for a full sync, the result is a full sync."""
    if one is None or WHOLE in (one, other):
        return other if one is None else WHOLE
    give = dict.fromkeys((*one.give, *other.give))
    want = dict.fromkeys((*one.want, *other.want))
    return SyncRequest(tuple(give), tuple(want))


def remember[Value](table: dict[Address, Value], address: Address, value: Value) -> None:
    """Store a value for an address, in a table that keeps only the last MAX_REMEMBERED addresses."""
    table.pop(address, None)
    table[address] = value
    if len(table) > MAX_REMEMBERED:
        del table[next(iter(table))]
