"""Kademlia's iterative node lookup: decides which nodes to query next, and when the lookup is done. No I/O.

There are no rounds, so a slow node delays nothing: when it is late, the next node is queried, and a late reply still
counts. The lookup is done when the CLOSEST responsive nodes have replied. Source: Maymounkov, Mazieres 2002,
"Kademlia", section 2.3; BEP 5.

A node can claim any ID, so a few hosts could pose as all the nodes near a target. A lookup therefore also follows the
CLOSEST nodes whose IDs match their addresses (BEP 42). The others still count: many honest nodes have such IDs, as do
all nodes of a private DHT.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from heapq import nlargest
from ipaddress import ip_address, ip_network
from itertools import islice

from kairos_core import Address
from kairos_discovery_dht.krpc import Contact
from kairos_discovery_dht.node_id import has_valid_id

CLOSEST = 8
"""The number of closest nodes that a lookup finds and writes to (K in BEP 5). A higher value finds items that few nodes
still hold, but costs more queries."""

PARALLEL = 4
"""Concurrent queries (Kademlia's alpha). A higher value is faster if many nodes are dead, but wastes more queries."""

LATE = 0.15
"""Minimum seconds before an unresponsive node is replaced by the next. The actual delay is 1.5 times the second slowest
reply time, since the slowest may include a second of ARP. A lower value sends more queries if latencies vary."""

SLOW = 0.5
"""Minimum seconds to wait for an unresponsive node before finishing; scaled like LATE. A lower value misses close nodes
with high latency, and two sites may then write to different nodes."""

LOST = 3.0
"""The query timeout in seconds. A lookup waits this long only if no node replies, and retries its initial nodes."""

MAX_KNOWN = 200
"""The closest nodes kept per lookup, counted separately for valid and invalid IDs. Bounds memory use under attack."""

MAX_ASKED = 60
"""Maximum queries per lookup; an honest DHT needs 10 to 30. Ends lookups in which nodes keep inventing closer ones."""

PER_NETWORK = 3
"""Maximum nodes per /24 (IPv6: /56), so that one attacking host cannot pose as all the nodes near a target."""


@dataclass(slots=True)
class _Candidate:
    contact: Contact
    asked: float | None = None
    token: bytes | None = None
    has_answered: bool = False
    is_verified: bool = field(init=False)

    def __post_init__(self) -> None:
        self.is_verified = has_valid_id(self.contact)

    @property
    def is_awaited(self) -> bool:
        return self.asked is not None and not self.has_answered

    def is_silent(self, now: float, seconds: float) -> bool:
        return self.asked is not None and not self.has_answered and now >= self.asked + seconds


class Lookup:
    """One Kademlia lookup, which searches for the DHT nodes closest to a target ID."""

    def __init__(
        self,
        target: bytes,
        first: Iterable[Contact],
        entries: Collection[Address] = (),
        doubted: Collection[Address] = (),
        *,
        needs_token: bool = False,
    ) -> None:
        """Create a lookup that starts from the DHT nodes in `first`.

        The nodes in `first` are already known, so PER_NETWORK does not limit them. `entries` are the bootstrap hosts
        among them, which never count as closest. `doubted` nodes did not reply last time: they are queried, but block
        no other query and are awaited only briefly. With `needs_token`, a node that returns no write token does not
        count as closest, since it stores nothing.
        """
        self.target = target
        self.asked = 0
        self.entries = entries
        self.has_item = False
        """True once a node has returned the item. The lookup then stops waiting for late nodes, since the responsive
        ones are those that the item's writer found."""
        self._goal = int.from_bytes(target)
        self._known = {contact.address: _Candidate(contact) for contact in first}
        self._networks: Counter[str] = Counter()
        self._doubted = doubted
        self._needs_token = needs_token
        self._slowest: list[float] = []  # the two longest reply times, the longest first
        self._end = float("inf")  # the deadline if no node replies

    def next(self, now: float) -> list[Address]:
        """Return the addresses of the nodes to query now, and count these nodes as queried."""
        self._end = min(self._end, now + LOST)
        if now < self._end and all(each.is_silent(now, SLOW) for each in self._known.values()):
            return [self._ask(each, now) for each in islice(self._known.values(), PARALLEL)]  # datagrams may be lost
        chosen = []
        while (candidate := self._unasked(now)) is not None:
            chosen.append(self._ask(candidate, now))
        return chosen

    def answered(self, node: Contact, found: Iterable[Contact], token: bytes | None, now: float) -> None:
        """Handle a DHT node's reply. The reply is ignored if the node was not queried or has already replied."""
        candidate = self._known.get(node.address)
        if candidate is None or candidate.asked is None or candidate.has_answered:
            return
        candidate.contact = node
        candidate.has_answered = True
        candidate.token = token
        candidate.is_verified = has_valid_id(node)
        self._slowest = nlargest(2, [*self._slowest, now - candidate.asked])
        for contact in found:
            self._learn(contact)
        nearest = self._by_distance()
        for is_verified in (True, False):
            for each in [each for each in nearest if each.is_verified is is_verified][MAX_KNOWN:]:
                if each.asked is None:
                    del self._known[each.contact.address]

    def is_done(self, now: float) -> bool:
        """Return True if the lookup is finished: all responsive nodes close to the target have replied."""
        candidates = self._candidates(now, self._time_to_wait)
        if self.asked >= MAX_ASKED:
            candidates = [each for each in candidates if each.asked is not None]
        return all(each.has_answered for each in candidates) and (
            self.has_answers or not self._known or now >= self._end
        )

    @property
    def has_answers(self) -> bool:
        """True if any DHT node has replied during this lookup."""
        return any(each.has_answered for each in self._known.values())

    @property
    def has_node_answers(self) -> bool:
        """Whether a node other than the bootstrap hosts has replied."""
        return any(each.has_answered and address not in self.entries for address, each in self._known.items())

    def add(self, first: Iterable[Contact], entries: Collection[Address]) -> None:
        """Add more DHT nodes for the lookup to start from, and replace the list of bootstrap hosts."""
        self.entries = entries
        for contact in first:
            self._known.setdefault(contact.address, _Candidate(contact))

    def next_timer(self, now: float) -> float:
        """Return the time when the next pending query becomes late or times out. The lookup may then proceed or end."""
        moments = [self._end]
        for address, each in self._known.items():
            if each.asked is not None and not each.has_answered:
                moments += [each.asked + self._time_to_replace(address), each.asked + self._time_to_wait(address)]
        return min((moment for moment in moments if moment > now), default=float("inf"))

    def closest(self) -> Sequence[tuple[Contact, bytes | None]]:
        """Return the responding DHT nodes that are closest to the target ID, each with its write token."""
        found = self._select([each for each in self._by_distance() if each.has_answered])
        return [(each.contact, each.token) for each in found]

    def silent(self) -> set[Address]:
        """Return the nodes that were queried and have not replied."""
        return {address for address, each in self._known.items() if each.is_awaited}

    def _unasked(self, now: float) -> _Candidate | None:
        """Return the closest node that has not been queried yet; None if the query limits are reached."""
        candidates = self._candidates(now, self._time_to_replace)
        if self.asked >= MAX_ASKED or sum(each.is_awaited for each in candidates) >= PARALLEL:
            return None
        return next((each for each in candidates if each.asked is None), None)

    def _ask(self, candidate: _Candidate, now: float) -> Address:
        candidate.asked = now
        self.asked += 1
        return candidate.contact.address

    def _learn(self, contact: Contact) -> None:
        if contact.address in self._known:
            return
        network = network_of(contact.address)
        if self._networks[network] < PER_NETWORK:
            self._networks[network] += 1
            self._known[contact.address] = _Candidate(contact)

    def _by_distance(self) -> list[_Candidate]:
        return sorted(self._known.values(), key=lambda each: int.from_bytes(each.contact.id) ^ self._goal)

    def _candidates(self, now: float, patience: Callable[[Address], float]) -> list[_Candidate]:
        """Return the closest DHT nodes that replied or have not timed out. `patience` computes a node's timeout."""
        responsive = [each for each in self._by_distance() if not each.is_silent(now, patience(each.contact.address))]
        return self._select(responsive)

    def _select(self, nearest: Iterable[_Candidate]) -> list[_Candidate]:
        """Select the nearest DHT nodes to query: first those with valid IDs (BEP 42), then those with invalid IDs.

        Queries go out in this order, so that nodes with invented IDs cannot use up MAX_ASKED.
        """
        useful = [each for each in nearest if not each.has_answered or self._can_store(each)]
        verified = [each for each in useful if each.is_verified][:CLOSEST]
        return verified + [each for each in useful[:CLOSEST] if not each.is_verified]

    def _can_store(self, node: _Candidate) -> bool:
        return node.contact.address not in self.entries and (node.token is not None or not self._needs_token)

    @property
    def _late(self) -> float:
        return min(max(LATE, 1.5 * self._slowest[-1]), LOST) if self._slowest else SLOW

    def _time_to_replace(self, address: Address) -> float:
        return 0.0 if self._slowest and address in self._doubted else self._late

    def _time_to_wait(self, address: Address) -> float:
        return self._late if self.has_item or address in self._doubted else max(self._late, SLOW)


def network_of(address: Address) -> str:
    """Return the subnet of an address at the size that one ISP customer usually has: IPv4 /24 or IPv6 /56."""
    host = address.host.partition("%")[0]
    return str(ip_network((ip_address(host), 56 if address.is_ipv6 else 24), strict=False))
