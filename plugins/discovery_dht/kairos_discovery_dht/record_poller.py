"""Periodically reads one list of peer addresses from the DHT, and updates DHT nodes that have an old copy. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from random import Random

from kairos_core import Address
from kairos_discovery_dht.address_record import NONCE, AddressList
from kairos_discovery_dht.bencode import Value
from kairos_discovery_dht.krpc import Contact, Reply
from kairos_discovery_dht.lookup import Lookup
from kairos_discovery_dht.pending_queries import PendingQueries

ANNOUNCED = 1500.0
"""Seconds until an announcement is repeated: nodes keep it for 45 minutes, some for 30."""

FALLBACK = 5.0
"""Seconds for which announcements (BEP 5) replace an address list that no node stores; doubled after each failure. The
list is then retried, because the failure may be temporary and other members still use the list."""

MAX_FALLBACK = 300.0
"""The most seconds until the address list is retried."""


class RecordPoller:
    """Polls one address list in the DHT, and calls `found` with each member's address as soon as it is read."""

    def __init__(self, page: AddressList, questions: PendingQueries, found: Callable[[Address, bool], None]) -> None:
        """Create a poller. The callback `found` gets each peer address, and a flag that says if it was signed."""
        self.page = page
        self.due = 0.0
        self.rounds = 0
        """`due` is when the next lookup begins, `rounds` the number of lookups since our address last changed."""
        self.is_answered = False
        """Whether any node has replied in the last lookup."""
        self._was_read = False
        self._queries = questions
        self._found = found
        self._lookup: Lookup | None = None
        self._closest: list[tuple[Contact, bytes | None]] = []  # from the last lookup; the next starts there
        self._silent: set[Address] = set()  # did not reply in the last lookup, so the next waits less for them
        self._announced = float("-inf")
        self._versions: dict[Address, int] = {}  # the sequence number that each node holds
        self._uses_announcements = False  # nodes replied, but none returned a write token
        self._fallback = FALLBACK
        self._fallback_end = 0.0

    @property
    def is_running(self) -> bool:
        return self._lookup is not None

    @property
    def is_first_read(self) -> bool:
        """True during the first lookup that gets any reply."""
        return not self._was_read and self._lookup is not None and self._lookup.has_answers

    def begin(self, known: Iterable[Contact], now: float, entries: Collection[Address] = ()) -> None:
        """Start a lookup from the known DHT nodes and the last lookup's results. `entries` are the bootstrap hosts."""
        target = self.page.announcement if self._uses_announcements else self.page.target
        first = [*known, *(contact for contact, _ in self._closest)]
        self._lookup = Lookup(target, first, entries, self._silent, needs_token=True)
        self._versions.clear()
        self.proceed(now)

    def add(self, first: Iterable[Contact], entries: Collection[Address]) -> None:
        """Add DHT nodes as starting points to the running lookup, unless the lookup has already received a reply."""
        if self._lookup is not None and not self._lookup.has_answers:
            self._lookup.add(first, entries)

    def proceed(self, now: float) -> bool:
        """Send the lookup's next queries. Return True if the lookup is done; the caller must then call `end`."""
        if self._lookup is None:
            return False
        for address in self._lookup.next(now):
            then = partial(self._handle_reply, self._lookup, address)
            if address in self._lookup.entries:  # some bootstrap hosts support only find_node
                self._queries.ask(address, b"find_node", {b"target": self._lookup.target}, now, then)
            elif self._uses_announcements:
                self._queries.ask(address, b"get_peers", {b"info_hash": self._lookup.target}, now, then)
            else:
                known: dict[bytes, Value] = {b"seq": self.page.version} if self.page.version else {}
                self._queries.ask(address, b"get", {b"target": self._lookup.target, **known}, now, then)
        return self._lookup.is_done(now)

    def end(self, now: float, random: Random, *, is_last: bool = False) -> None:
        """Finish the lookup, and store the address list in the DHT.

        If no DHT node can store the list, fall back to plain BitTorrent peer announcements (BEP 5). With `is_last`,
        no lookup follows, so the list also goes to the late nodes that gave a write token in the previous lookup.
        """
        assert self._lookup is not None
        lookup = self._lookup
        self._lookup = None
        closest = [*lookup.closest()]
        self._silent = lookup.silent()
        if is_last:
            closest += [(contact, token) for contact, token in self._closest if contact.address in self._silent]
        self.rounds = self.rounds + 1
        self.is_answered = lookup.has_node_answers
        self._was_read |= lookup.has_answers
        self._closest = closest or self._closest
        if self._uses_announcements:
            self._announce(now)
            if now >= self._fallback_end:
                self._uses_announcements = False
                self._closest = []
        elif self.is_answered and not closest:
            self._uses_announcements = True
            self._closest = []
            self._fallback_end = now + self._fallback
            self._fallback = min(2 * self._fallback, MAX_FALLBACK)
        elif self.is_answered or is_last:
            self._fallback = FALLBACK
            self.write(now, random)

    def write(self, now: float, random: Random) -> None:
        """Write the merged address list to each DHT node from the last lookup that does not have this version."""
        if self.page.records and not self.page.is_written:
            self.page.write(random.randbytes(NONCE), random.getrandbits(16))
        for contact, token in self._closest if self.page.item else ():
            if token is not None and self._versions.get(contact.address, -1) < self.page.version:
                self._queries.ask(contact.address, b"put", {**self.page.item, b"token": token}, now)

    def _announce(self, now: float) -> None:
        """Announce our external address to the nodes closest to the info-hash (BEP 5, announce_peer)."""
        if now < self._announced + ANNOUNCED:
            return
        for contact, token in self._closest:
            if token is not None:
                arguments: dict[bytes, Value] = {b"info_hash": self.page.announcement, b"implied_port": 1, b"port": 1}
                self._queries.ask(contact.address, b"announce_peer", {**arguments, b"token": token}, now)
                self._announced = now

    def next_timer(self, now: float) -> float:
        """Return the time (monotonic seconds) at which to call `proceed` or start the next lookup."""
        return self.due if self._lookup is None else self._lookup.next_timer(now)

    def tell(self) -> None:
        """Pass the address of each peer in the address list to the callback `found`. Departed peers are skipped."""
        for record in self.page.records.values():
            if record.address is not None:
                self._found(record.address, True)

    def _handle_reply(self, lookup: Lookup, address: Address, reply: Reply, now: float) -> None:
        lookup.answered(Contact(reply.id, address), reply.nodes, reply.token, now)
        self._silent.discard(address)  # its reply may arrive after the lookup has ended
        for value in reply.values:
            self._found(value, False)
        version = reply.item.get(b"seq")
        is_ours = b"v" not in reply.item or self.page.read(reply.item)
        self._versions[address] = version if isinstance(version, int) and is_ours else -1
        if b"v" in reply.item and is_ours:
            lookup.has_item = True
            self.tell()
