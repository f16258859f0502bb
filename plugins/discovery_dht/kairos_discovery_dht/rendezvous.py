"""The meeting of members in a DHT: when a node reads each page, and on which pages it writes its record. Pure.

    receive(data, source)  ->  handle_timer()  ->  datagrams_to_send(), addresses_found(), next_timer()

Each rendezvous name has a page. A node reads the pages of all names that it accepts, so that clocks may differ. It
writes its record on the pages of the names that it announces; while it looks for peers, also on the other pages that
have members, since these read them. Behind a NAT both sides must send first: so a node knocks at each address that it
reads, and a node with a record on a page goes on reading that page.

IPv4 and IPv6 are separate DHTs, so all of this happens once for each family. A lookup that mixed them would end in
whichever family got closer first, and two sites could end in different ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from random import Random

from kairos_core import Address, ProtocolError, RendezvousNames
from kairos_discovery_dht.address_record import WHO, Page, Record
from kairos_discovery_dht.contacts import Contacts
from kairos_discovery_dht.drops import DhtDrop
from kairos_discovery_dht.family import BLOCKED_AFTER, Family
from kairos_discovery_dht.krpc import ID, Contact, Query, Reply, decode_message, is_in_a_lan
from kairos_discovery_dht.nat import Reports
from kairos_discovery_dht.node_id import make_node_id
from kairos_discovery_dht.pending_queries import Questions
from kairos_discovery_dht.policy import OWN, Policy
from kairos_discovery_dht.rate_limit import ANSWERS, ANSWERS_TO_ONE, Allowance
from kairos_discovery_dht.record_poller import Reading
from kairos_discovery_dht.relay_list import RelayList
from kairos_discovery_dht.storage import Refusal, Storage

EARLY = (0.4, 0.6, 0.8, 1.0, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 5.0)
"""Seconds between lookups of a page after a start, or after a change of our external address. Each lookup costs a query
of 120 bytes to each of the eight nodes closest to the page."""

LOOKING = 15.0
"""Seconds between lookups while the node looks for peers. Knocking goes on meanwhile, and keeps the mapping in the NAT
open: most NATs close it after 30 seconds."""

RESIGNED = 50
"""Lookups without finding a peer, ten minutes, after which a node in the public DHT looks four times more seldom. A
machine that is to stay alone looks for ever."""

SPREAD = 20.0
"""Seconds over which the members of a network spread their first lookups of the next epoch's page."""

SELDOM = 1800.0
"""Seconds between lookups of a page by a node that has no record there."""

APART = 20
"""How many times more seldom a node reads a page that has no member and that it does not announce: such a page is for
clocks that are off by more than an epoch. While the node looks for peers, `Policy.apart` holds."""

ENOUGH = 8
"""Members on a page from which on a node that has found peers leaves the free records to newcomers."""

REFRESH = 2700.0
"""Seconds after which a node writes its record again: nodes keep a page for two hours."""

FEW = 8
"""Nodes known, below which a lookup in the public DHT begins at the hosts that everybody begins at. Raising it burdens
these hosts; lowering it delays a start after which the known nodes turn out to be gone."""

STRANGERS, OF_ONE_HOST = 64, 3
"""Announced addresses that are tried in ten seconds, in all and of one host: any host can announce an address."""


class Rendezvous:
    """One node of a DHT: it sends queries, and in a DHT of one's own it replies to those of other nodes."""

    def __init__(
        self,
        secret: Callable[[str], bytes],
        bootstrap: Sequence[Address],
        contacts: Contacts,
        random: Random,
        policy: Policy = OWN,
    ) -> None:
        """`secret` derives 32 bytes for a purpose from the token."""
        self.contacts = contacts
        self.is_lonely = False
        """Whether the node looks for peers, for the first time or again."""
        self.mapped: Address | None = None
        """The external address from which our router says that it forwards to us."""
        self.named_relays: tuple[str, ...] = ()
        """The relays that this node writes on a page: with its record, and where the page names none."""
        self._secret, self._random, self._policy = secret, random, policy
        me = random.randbytes(ID)
        self._families = [
            Family(is_ipv6=is_ipv6, who=random.randbytes(WHO), questions=Questions(me, random, policy.to_one))
            for is_ipv6 in (False, True)
        ]
        for family in self._families:
            contacts.set_own_id(me, is_ipv6=family.is_ipv6)
        self._storage = Storage(me, random.randbytes(32), contacts.closest)
        self._storage.written = self._written
        self._answers = Allowance(ANSWERS_TO_ONE, ANSWERS)
        self._announced: tuple[str, ...] = ()
        self._is_leaving = False
        self._found: dict[Address, None] = {}
        self._strangers, self._now = Allowance(OF_ONE_HOST, STRANGERS), 0.0
        self.enter(bootstrap, 0.0)

    @property
    def bootstrap(self) -> Sequence[Address]:
        """The addresses at which lookups begin, IPv4 first; `enter` changes them."""
        return tuple(address for family in self._families for address in family.bootstrap)

    @property
    def outside(self) -> Address | None:
        """Our external address, as the nodes of the DHT see it; the IPv4 one if there are two."""
        return self._preferred.outside

    @property
    def entrance(self) -> Address | None:
        """The address at which members reach us: that of the router's mapping, if no further NAT is in front of it."""
        return self._preferred.entrance(self.mapped)

    @property
    def reports(self) -> Reports:
        """The reports of DHT nodes on `outside`."""
        return self._preferred.questions.reports

    @property
    def mirrors(self) -> Sequence[Address]:
        """The known nodes in the family of `outside`, those that replied last first."""
        return [address for address in self.contacts.latest if address.is_ipv6 is self._preferred.is_ipv6]

    @property
    def unanswered(self) -> int:
        """Lookups without a reply since the last reply, in the family that works best."""
        used = (family for family in self._families if family.bootstrap or self.contacts.count(is_ipv6=family.is_ipv6))
        return min((family.unanswered for family in used), default=0)

    @property
    def is_answered(self) -> bool:
        """Whether a node of the DHT has replied in the last lookup of any page."""
        return any(reading.is_answered for reading in self._all_readings())

    @property
    def found_relays(self) -> tuple[str, ...]:
        """The relays of the newest list on any page."""
        return max((reading.page.relays for reading in self._all_readings()), default=RelayList()).addresses

    def use(self, names: RendezvousNames, now: float) -> None:
        """Take the rendezvous names that hold now, and forget the pages of all others."""
        self._announced = names.announce
        order = [*names.announce, *sorted(names.accept - {*names.announce})]
        for family in self._families:
            before, family.readings = family.readings, {}
            was_here = self._policy.is_public or any(reading.rounds >= len(EARLY) for reading in before.values())
            is_settled = not self.is_lonely and was_here
            for place, name in enumerate(order):
                reading = before.get(name)
                if reading is None:
                    reading = Reading(Page(self._secret(f"page {name}")), family.questions, self._tell)
                    reading.due = now + (
                        self._random.uniform(0, SPREAD) if is_settled else self._policy.stagger * place
                    )
                    reading.rounds = len(EARLY) if is_settled else 0
                family.readings[name] = reading

    def enter(self, bootstrap: Sequence[Address], now: float) -> None:
        """Take the addresses at which lookups begin; when they are the first of their family, begin at once."""
        for family in self._families:
            addresses = [address for address in bootstrap if address.is_ipv6 is family.is_ipv6]
            if addresses and not family.bootstrap and not self.contacts.count(is_ipv6=family.is_ipv6):
                for place, reading in enumerate(family.readings.values()):
                    reading.due, reading.rounds = now + self._policy.stagger * place, 0
            family.bootstrap = addresses
            for reading in family.readings.values():
                reading.add([Contact(reading.page.target, address) for address in addresses], self._entries(family))

    def receive(self, data: bytes, source: Address, now: float, unix_now: float) -> None:
        """Take a datagram that begins with `d`. Raises ProtocolError, with a reason of `DhtDrop`."""
        self._now, message, family = now, decode_message(data), self._families[source.is_ipv6]
        if isinstance(message, Query):
            if self._policy.is_public:
                raise ProtocolError(DhtDrop.READ_ONLY)
            if not self._answers.spend(source, now):
                raise ProtocolError(DhtDrop.FLOODED)
            family.questions.unsent.append((self._storage.answer(message, source, now), source))
            return
        if isinstance(message, Reply):
            nodes = [node for node in message.nodes if node.address.is_ipv6 is family.is_ipv6]
            if self._policy.is_public:
                nodes = [node for node in nodes if not is_in_a_lan(node.address)]
            message = replace(message, nodes=nodes)
        before = family.outside
        family.questions.receive(message, source, now)
        family.unanswered, outside = 0, family.outside
        if isinstance(message, Reply) and source not in self._entries(family):
            self.contacts.heard(Contact(message.id, source))
        if self._policy.is_public and outside is not None and (before is None or before.host != outside.host):
            family.questions.me = make_node_id(outside.host, self._random)
            self.contacts.set_own_id(family.questions.me, is_ipv6=family.is_ipv6)
        if before not in (None, outside):  # peers would look for us at the old address
            for reading in family.readings.values():
                reading.rounds, reading.due = 0, now
        self.handle_timer(now, unix_now)

    def handle_timer(self, now: float, unix_now: float) -> None:
        """Forget nodes that do not reply; begin, continue and end the lookups that are due."""
        self._now = now
        for family in self._families:
            for address in family.questions.lost(now):
                self.contacts.silent(address)
            for name, reading in list(family.readings.items()):
                if not reading.is_running and now >= reading.due:
                    self._begin(family, reading, now)
                if reading.proceed(now):
                    self._end(family, name, now, unix_now)

    def next_timer(self, now: float) -> float:
        """Return when `handle_timer` should be called next (monotonic seconds)."""
        return min((reading.next_timer(now) for reading in self._all_readings()), default=float("inf"))

    def datagrams_to_send(self) -> Iterator[tuple[bytes, Address]]:
        """Yield the datagrams that are waiting, once."""
        for family in self._families:
            while family.questions.unsent:
                yield family.questions.unsent.popleft()

    def addresses_found(self) -> Iterable[Address]:
        """Return the members' addresses that were read since the last call, each once."""
        found, self._found = self._found, {}
        return found

    def depart(self, now: float) -> None:
        """Begin to mark this node's records as left; `has_departed` says when all pages are written."""
        self._is_leaving = True
        for family in self._families:
            family.readings = {name: each for name, each in family.readings.items() if family.who in each.page.records}
            for reading in family.readings.values():
                reading.due = now

    @property
    def has_departed(self) -> bool:
        """Whether no page holds this node's address any more."""
        return self._is_leaving and not any(family.readings for family in self._families)

    @property
    def _preferred(self) -> Family:
        """The family that status reports: IPv4, which more peers have, unless only IPv6 works."""
        return min(self._families, key=lambda family: (family.outside is None, family.unanswered >= BLOCKED_AFTER))

    def _all_readings(self) -> Iterator[Reading]:
        return (reading for family in self._families for reading in family.readings.values())

    def _entries(self, family: Family) -> Sequence[Address]:
        """Return the hosts that only name nodes: those at which everybody enters the public DHT."""
        return family.bootstrap if self._policy.is_public else ()

    def _begin(self, family: Family, reading: Reading, now: float) -> None:
        reading.page.read(self._storage.item(reading.page.target, now))
        known = self.contacts.closest(reading.page.target, is_ipv6=family.is_ipv6)
        there = {contact.address for contact in known}
        bootstrap = () if self._policy.is_public and len(known) >= FEW else family.bootstrap
        # The IDs of bootstrap nodes are not known: with the target as ID they are queried first. Replies tell the IDs.
        first = (Contact(reading.page.target, address) for address in bootstrap if address not in there)
        reading.begin([*known, *first], now, self._entries(family))

    def _end(self, family: Family, name: str, now: float, unix_now: float) -> None:
        """Take the result of a lookup: write our record if the page should have it, and schedule the next lookup."""
        reading = family.readings[name]
        page = reading.page
        others = page.others(*(each.who for each in self._families))
        is_looking = self.is_lonely or reading.rounds < len(EARLY)
        is_wanted = (name in self._announced or others > 0) and (is_looking or others < ENOUGH)
        self._sign(family, page, unix_now, is_wanted=is_wanted)
        if page.records and not page.relays.addresses:
            page.name_relays(self.named_relays)
        reading.end(now, self._random)
        if family.bootstrap and not reading.is_answered:
            family.unanswered += 1
        if page.item and not self._policy.is_public:
            self._keep(reading, now)
        if self._is_leaving:
            del family.readings[name]
        if is_looking:
            reading.tell()
        slower = 1 if others or name in self._announced else self._policy.apart if is_looking else APART
        reading.due = now + self._pause(family, reading, others) * slower

    def _sign(self, family: Family, page: Page, unix_now: float, *, is_wanted: bool) -> None:
        """Write our external address into our record on a page, or mark the record as left."""
        own, entrance = page.records.get(family.who), family.entrance(self.mapped)
        if entrance is None or not (is_wanted or own is not None):
            return
        address = None if self._is_leaving else entrance
        if own is None or own.address != address or unix_now - own.since > REFRESH:
            page.add(Record(family.who, max(own.since + 1 if own else 0, int(unix_now)), address))
            page.name_relays(() if self._is_leaving else self.named_relays)

    def _pause(self, family: Family, reading: Reading, others: int) -> float:
        if reading.rounds <= len(EARLY) and (self.is_lonely or not self._policy.is_public):
            return EARLY[reading.rounds - 1]
        if self.is_lonely:
            return LOOKING * (4 if self._policy.is_public and reading.rounds > RESIGNED else 1)
        if family.who not in reading.page.records and reading.is_answered and others:
            return SELDOM
        return self._policy.steady * (others + 1) * self._random.uniform(0.5, 1.5)

    def _keep(self, reading: Reading, now: float) -> None:
        """Store the page on this node too: it may be the only DHT node that other members can reach."""
        try:
            self._storage.put(reading.page.target, reading.page.item, "", now)
        except Refusal:  # the storage is full, or another member was faster
            return

    def _written(self, target: bytes) -> None:
        """Read a page that another member has just stored on this node."""
        for reading in self._all_readings():
            if reading.page.target == target and reading.page.read(self._storage.item(target, self._now)):
                reading.tell()

    def _tell(self, address: Address, is_member: bool) -> None:
        is_own = any(address in (family.outside, family.entrance(self.mapped)) for family in self._families)
        if not is_own and (is_member or self._strangers.spend(address, self._now)):
            self._found[address] = None
