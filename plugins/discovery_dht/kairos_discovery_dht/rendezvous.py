"""The DHT node's state machine: decides when to read and write the lists of member addresses in the DHT. No I/O.

    receive(data, source)  ->  handle_timer()  ->  datagrams_to_send(), addresses_found(), next_timer()

Each rendezvous name has an address list. A node reads the lists of all names that it accepts, to tolerate clock skew.
It writes its record to the lists of the names that it announces, and while searching for peers also to other lists that
have members. NAT traversal needs both sides to send, so a node hole-punches to each address that it reads, and keeps
polling every list that holds its record.

IPv4 and IPv6 are separate DHTs, so all of this happens once for each family. A lookup that mixed them would end in
whichever family got closer first, and two sites could end in different ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from random import Random

from kairos_core import Address, PeerId, ProtocolError, RendezvousNames
from kairos_discovery_dht.address_record import WHO, AddressList, Record, RelayList
from kairos_discovery_dht.contacts import Contacts
from kairos_discovery_dht.drops import DhtDrop
from kairos_discovery_dht.family import Family
from kairos_discovery_dht.krpc import ID, Contact, Query, Reply, decode_message, is_in_a_lan
from kairos_discovery_dht.nat import AddressReports
from kairos_discovery_dht.node_id import make_node_id
from kairos_discovery_dht.pace import SPACING, Search, until_turn
from kairos_discovery_dht.pending_queries import PendingQueries
from kairos_discovery_dht.policy import OWN, Policy
from kairos_discovery_dht.rate_limit import ANSWERS, ANSWERS_TO_ONE, WINDOW, DatagramLimiter
from kairos_discovery_dht.record_ids import RecordOwners, is_of_bridge
from kairos_discovery_dht.record_poller import RecordPoller
from kairos_discovery_dht.storage import Refusal, Storage

BLOCKED_AFTER = 2
"""Consecutive lookups without a reply after which UDP counts as blocked. A higher value is slower but more accurate."""

EARLY = (0.4, 0.6, 0.8, 1.0, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 5.0)
"""Seconds between lookups after startup, or after the external address changes. Each lookup sends a query of 120 bytes
to each of the eight closest nodes."""

SEARCH_INTERVAL = 15.0
"""Seconds between lookups while searching for peers. Hole punching continues in between, and keeps the NAT mapping
open: most NATs close it after 30 seconds."""

BACKOFF_AFTER = 50
"""Lookups without finding a peer (ten minutes) after which a node polls the public DHT four times less often. A
single-node cluster searches indefinitely."""

SPREAD = 20.0
"""Seconds over which members spread their first lookups of the next epoch's address list."""

IDLE_INTERVAL = 1800.0
"""Seconds between lookups of an address list that does not hold this node's record."""

EMPTY_LIST_FACTOR = 20
"""An empty list that this node does not announce on is read this many times less often: it is needed only for clocks
that are off by more than an epoch. While searching for peers, `Policy.apart` applies instead."""

ENOUGH = 8
"""Once a list has this many members, nodes that already have peers leave the free slots to new nodes."""

REFRESH = 2700.0
"""Seconds after which a node rewrites its record; DHT nodes keep an item for two hours."""

FEW = 8
"""With fewer known nodes, a lookup in the public DHT starts at the bootstrap hosts. A higher value adds load on these
hosts; a lower value delays startup if the known nodes are gone."""

UNSIGNED_TOTAL = 64
"""Announced addresses that are tried per ten seconds. There is a limit because announcements are not authenticated."""

UNSIGNED_PER_HOST = 3
"""Announced addresses of one host that are tried per ten seconds."""


class Rendezvous:
    """A DHT node. It sends queries, and in a private DHT it also answers them."""

    def __init__(  # noqa: PLR0913 - the last two are optional
        self,
        secret: Callable[[str], bytes],
        bootstrap: Sequence[Address],
        contacts: Contacts,
        random: Random,
        policy: Policy = OWN,
        *,
        record_ids: tuple[bytes, bytes] | None = None,
    ) -> None:
        """`secret` derives a 32-byte key for a purpose from the network token. `record_ids` default to random ones."""
        self.contacts = contacts
        self.is_lonely = False
        """True while the node is searching for peers."""
        self.mapped: Address | None = None
        """The external address of the port mapping on our router, if any."""
        self.named_relays: tuple[str, ...] = ()
        """The relays that this node publishes: whenever it writes its record, and to lists that have no relays."""
        self._secret = secret
        self._random = random
        self._policy = policy
        me = random.randbytes(ID)
        who = record_ids or (random.randbytes(WHO), random.randbytes(WHO))
        self._families = [
            Family(is_ipv6=is_ipv6, who=who[is_ipv6], questions=PendingQueries(me, random, policy.to_one))
            for is_ipv6 in (False, True)
        ]
        for family in self._families:
            contacts.set_own_id(me, is_ipv6=family.is_ipv6)
        self._storage = Storage(me, random.randbytes(32), contacts.closest)
        self._storage.written = self._written
        self._answers = DatagramLimiter(ANSWERS_TO_ONE, ANSWERS)
        self._announced: tuple[str, ...] = ()
        self._is_leaving = False
        self._found: dict[Address, None] = {}
        self._unsigned = DatagramLimiter(UNSIGNED_PER_HOST, UNSIGNED_TOTAL)
        self._live: RecordOwners | None = None  # None: all listed members count as alive
        self._search = Search(policy.backoff)
        self._now = 0.0
        self.enter(bootstrap, 0.0)

    @property
    def bootstrap(self) -> Sequence[Address]:
        """The addresses of the DHT bootstrap nodes, IPv4 first. They are set by calling the method `enter`."""
        return tuple(address for family in self._families for address in family.bootstrap)

    @property
    def outside(self) -> Address | None:
        """This node's external address as DHT nodes report it. IPv4 is preferred over IPv6."""
        return self._preferred.outside

    @property
    def entrance(self) -> Address | None:
        """The address that this node publishes in the DHT.

        This is the router's port mapping if DHT nodes see the same IP address; otherwise it is the address that they
        report.
        """
        return self._preferred.entrance(self.mapped)

    @property
    def reports(self) -> AddressReports:
        """The reports of DHT nodes about this node's external address."""
        return self._preferred.questions.reports

    @property
    def mirrors(self) -> Sequence[Address]:
        """The DHT nodes that this node can ask for its external address.

        Only nodes of the preferred IP version are listed, with the most recent reply first.
        """
        return [address for address in self.contacts.latest if address.is_ipv6 is self._preferred.is_ipv6]

    @property
    def unanswered(self) -> int:
        """The number of consecutive DHT lookups that got no reply, over IPv4 or IPv6, whichever is lower."""
        used = (family for family in self._families if family.bootstrap or self.contacts.count(is_ipv6=family.is_ipv6))
        return min((family.unanswered for family in used), default=0)

    @property
    def is_answered(self) -> bool:
        """Whether a DHT node replied in the last lookup of any address list."""
        return any(poller.is_answered for poller in self._pollers())

    @property
    def found_relays(self) -> tuple[str, ...]:
        """The newest list of relay addresses that this node has found in the DHT."""
        return max((poller.page.relays for poller in self._pollers()), default=RelayList()).addresses

    @property
    def external_hosts(self) -> set[str]:
        """This node's external IP addresses."""
        return {family.outside.host for family in self._families if family.outside is not None}

    @property
    def is_reading(self) -> bool:
        """Whether DHT nodes are answering the first lookup of an address list."""
        return any(poller.is_first_read for poller in self._pollers())

    @property
    def is_listed(self) -> bool:
        """Whether an address list holds this node's record."""
        return any(family.who in each.page.records for family in self._families for each in family.readings.values())

    @property
    def ipv4_lists(self) -> list[AddressList]:
        """The address lists of the IPv4 DHT that have members. After changing one, call `store_ipv4_lists`."""
        return [poller.page for poller in self._families[0].readings.values() if poller.page.records]

    def store_ipv4_lists(self, now: float) -> None:
        """Start the lookups after which the changed lists are written."""
        changed = (poller for poller in self._families[0].readings.values() if not poller.page.is_written)
        for place, poller in enumerate(changed):
            poller.due = min(poller.due, now + self._policy.stagger * place)

    def listed(self) -> list[Record]:
        """Return the newest records of the other members, from all address lists. Those of the IPv4 DHT come first."""
        newest: dict[bytes, Record] = {}
        for poller in self._pollers():
            for record in poller.page.recent():
                if record.who not in newest or newest[record.who].since < record.since:
                    newest[record.who] = record
        for family in self._families:
            newest.pop(family.who, None)
        return [record for record in newest.values() if record.address and not self._is_own(record.address)]

    def set_live(self, live: RecordOwners, now: float, unix_now: float) -> None:
        """Set the peers that answer. This node takes over the turns of those that have stopped answering."""
        are_fewer = len(live) < len(self._live or ())
        self._live = live
        if are_fewer:
            for family, poller in self._announced_pollers():
                poller.due = min(poller.due, now + self._until_turn(family, poller.page, unix_now))

    def set_lost(self, lost: frozenset[PeerId], now: float) -> None:
        """Set the peers in other networks that do not answer. Each new one starts a search."""
        before = self._search.lost
        self._search.lost = lost
        if lost - before:
            self.search(now)
        elif before and not lost:  # a neighbor may have found them, before this node has learned its own new address
            self._read_soon(now)

    def set_awaited(self, hosts: frozenset[str], now: float) -> None:
        """Set the sites that may answer in the DHT. Each new one starts a search."""
        if hosts - self._search.awaited:
            self.search(now)
        self._search.awaited = hosts

    def search(self, now: float) -> None:
        """Read the DHT now and then less and less often, because this node or a peer may have a new address."""
        self._search.start(now)
        self._read_soon(now)

    def _read_soon(self, now: float) -> None:
        for family, poller in self._announced_pollers():
            delay = self._random.uniform(0, self._min_pause(family, poller.page) - SPACING)
            poller.due = min(poller.due, now + delay)

    def use(self, names: RendezvousNames, now: float) -> None:
        """Set the current names of the address lists in the DHT, and discard the lists that have older names."""
        newly_announced = {*names.announce} - {*self._announced}
        self._announced = names.announce
        order = [*names.announce, *sorted(names.accept - {*names.announce})]
        for family in self._families:
            before = family.readings
            family.readings = {}
            was_here = self._policy.is_public or any(poller.rounds >= len(EARLY) for poller in before.values())
            is_settled = not self.is_lonely and was_here
            for place, name in enumerate(order):
                poller = before.get(name)
                if poller is None:
                    poller = RecordPoller(AddressList(self._secret(f"page {name}")), family.questions, self._add_found)
                    poller.due = now + (self._random.uniform(0, SPREAD) if is_settled else self._policy.stagger * place)
                    poller.rounds = len(EARLY) if is_settled else 0
                elif name in newly_announced:  # it was empty, so its next lookup may be minutes away
                    poller.due = min(poller.due, now + self._random.uniform(0, SPREAD if is_settled else 0))
                family.readings[name] = poller

    def enter(self, bootstrap: Sequence[Address], now: float) -> None:
        """Set the addresses of the DHT bootstrap nodes.

        If an IP version had no known DHT node before, its lookups start immediately.
        """
        for family in self._families:
            addresses = [address for address in bootstrap if address.is_ipv6 is family.is_ipv6]
            if addresses and not family.bootstrap and not self.contacts.count(is_ipv6=family.is_ipv6):
                for place, poller in enumerate(family.readings.values()):
                    poller.due = now + self._policy.stagger * place
                    poller.rounds = 0
            family.bootstrap = addresses
            for poller in family.readings.values():
                poller.add([Contact(poller.page.target, address) for address in addresses], self._entries(family))

    def receive(self, data: bytes, source: Address, now: float, unix_now: float) -> None:
        """Handle a KRPC datagram. Raises ProtocolError, with a `DhtDrop` reason."""
        message = decode_message(data)
        family = self._families[source.is_ipv6]
        self._now = now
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
        family.unanswered = 0
        family.replied_at = now
        outside = family.outside
        if isinstance(message, Reply) and source not in self._entries(family):
            self.contacts.heard(Contact(message.id, source))
        is_new_host = outside is not None and (before is None or before.host != outside.host)
        if self._policy.is_public and outside is not None and is_new_host:
            family.questions.me = make_node_id(outside.host, self._random)
            self.contacts.set_own_id(family.questions.me, is_ipv6=family.is_ipv6)
        # Republish now, or peers would use the old address. The port of a symmetric NAT is of no use to them.
        if before not in (None, outside) and (is_new_host or family.questions.reports.steady):
            for place, poller in enumerate(family.readings.values()):
                poller.rounds = 0
                poller.due = now + self._min_pause(family, poller.page) * place
        self.handle_timer(now, unix_now)

    def handle_timer(self, now: float, unix_now: float) -> None:
        """Remove unresponsive nodes, and start, continue or finish the lookups that are due."""
        self._now = now
        for family in self._families:
            for address in family.questions.lost(now):
                self.contacts.silent(address)
            for name, poller in list(family.readings.items()):
                if not poller.is_running and now >= poller.due:
                    self._begin(family, poller, now)
                if poller.proceed(now):
                    self._end(family, name, now, unix_now)

    def next_timer(self, now: float) -> float:
        """Return when `handle_timer` should be called next (monotonic seconds)."""
        return min((poller.next_timer(now) for poller in self._pollers()), default=float("inf"))

    def datagrams_to_send(self) -> Iterator[tuple[bytes, Address]]:
        """Yield and remove the queued datagrams."""
        for family in self._families:
            while family.questions.unsent:
                yield family.questions.unsent.popleft()

    def addresses_found(self) -> Iterable[Address]:
        """Return the members' addresses that were read from the DHT since the last call, without duplicates."""
        found = self._found
        self._found = {}
        return found

    def depart(self, now: float) -> None:
        """Start marking this node as departed in every address list. `has_departed` becomes True when that is done."""
        self._is_leaving = True
        for family in self._families:
            family.readings = {name: each for name, each in family.readings.items() if family.who in each.page.records}
            for poller in family.readings.values():
                poller.due = now

    def finish_departure(self, now: float, unix_now: float) -> None:
        """Write the departure now, without waiting for the DHT nodes that have not replied yet."""
        self.handle_timer(now, unix_now)  # every lookup is running after this
        for family in self._families:
            for name in list(family.readings):
                self._end(family, name, now, unix_now)

    @property
    def has_departed(self) -> bool:
        """Whether this node's address has been removed from all address lists."""
        return self._is_leaving and not any(family.readings for family in self._families)

    @property
    def _preferred(self) -> Family:
        """The IP version that the status shows. It is IPv4, which more peers have, unless only IPv6 works."""
        return min(self._families, key=lambda family: (family.outside is None, family.unanswered >= BLOCKED_AFTER))

    def _pollers(self) -> Iterator[RecordPoller]:
        return (poller for family in self._families for poller in family.readings.values())

    def _announced_pollers(self) -> Iterator[tuple[Family, RecordPoller]]:
        for family in self._families:
            yield from ((family, poller) for name, poller in family.readings.items() if name in self._announced)

    def _entries(self, family: Family) -> Sequence[Address]:
        """Return the public DHT's bootstrap hosts. These hosts only point to other DHT nodes, and store no items."""
        return family.bootstrap if self._policy.is_public else ()

    def _begin(self, family: Family, poller: RecordPoller, now: float) -> None:
        if self._policy.is_public:
            family.questions.share_limit(self._site_size(family))
        poller.page.read(self._storage.item(poller.page.target, now))
        known = self.contacts.closest(poller.page.target, is_ipv6=family.is_ipv6)
        there = {contact.address for contact in known}
        bootstrap = () if self._policy.is_public and len(known) >= FEW else family.bootstrap
        # Bootstrap node IDs are unknown until they reply. Using the target as their ID queries them first.
        first = (Contact(poller.page.target, address) for address in bootstrap if address not in there)
        poller.begin([*known, *first], now, self._entries(family))

    def _end(self, family: Family, name: str, now: float, unix_now: float) -> None:
        """Finish a DHT lookup: add this node's address to the address list if needed, and schedule the next lookup."""
        poller = family.readings[name]
        page = poller.page
        others = page.others(*(each.who for each in self._families))
        is_searching = self.is_lonely or poller.rounds < len(EARLY)
        has_room = len(self._readers(family, page)) < ENOUGH
        is_wanted = (name in self._announced or others > 0) and (is_searching or has_room)
        before = page.records.get(family.who)
        self._update_record(family, page, unix_now, is_wanted=is_wanted)
        if page.records and not page.relays.addresses:
            page.name_relays(self.named_relays)
        poller.end(now, self._random, is_last=self._is_leaving)
        # Soon after a reply, the cause of silence may be this node's own rate limit.
        if family.bootstrap and not poller.is_answered and now > family.replied_at + WINDOW:
            family.unanswered += 1
        if page.item and not self._policy.is_public:
            self._keep(poller, now)
        if self._is_leaving:
            del family.readings[name]
        slower = 1.0 if others or name in self._announced else self._empty_list_factor(is_searching=is_searching)
        pause = self._pause(family, poller, unix_now) * slower
        if page.records.get(family.who) != before:  # a concurrent write or the rate limit may have lost it
            pause = min(pause, WINDOW)
        if name in self._announced and (has_room or family.who in page.records) and self._search.pause(now) < pause:
            pause = self._search.pause(now)
            is_searching = True
        if is_searching:
            poller.tell()
        poller.due = now + max(pause, self._min_pause(family, page) * slower * self._random.uniform(0.5, 1.5))

    def _empty_list_factor(self, *, is_searching: bool) -> float:
        return self._policy.apart if is_searching else EMPTY_LIST_FACTOR

    def _update_record(self, family: Family, page: AddressList, unix_now: float, *, is_wanted: bool) -> None:
        """Write this node's external address into an address list, or mark this node as departed there."""
        own = page.records.get(family.who)
        entrance = family.entrance(self.mapped)
        if entrance is None or not (is_wanted or own is not None):
            return
        address = None if self._is_leaving else entrance
        if own is None or own.address != address or unix_now - own.since > REFRESH:
            page.add(Record(family.who, max(own.since + 1 if own else 0, int(unix_now)), address))
            page.name_relays(() if self._is_leaving else self.named_relays)

    def _pause(self, family: Family, poller: RecordPoller, unix_now: float) -> float:
        if poller.rounds <= len(EARLY) and (self.is_lonely or not self._policy.is_public):
            return EARLY[poller.rounds - 1]
        if self.is_lonely:
            return SEARCH_INTERVAL * (4 if self._policy.is_public and poller.rounds > BACKOFF_AFTER else 1)
        if family.who not in poller.page.records and poller.is_answered and self._readers(family, poller.page):
            return IDLE_INTERVAL
        pause = self._until_turn(family, poller.page, unix_now)
        return min(pause, IDLE_INTERVAL)  # or the record could expire before it is rewritten

    def _readers(self, family: Family, page: AddressList) -> list[bytes]:
        """Return the record IDs of the live nodes with which this node takes turns to read a list."""
        records = (each for each in page.recent() if each.address and each.address.is_ipv6 is family.is_ipv6)
        others = (each for each in records if each.who != family.who and not is_of_bridge(each))
        return [each.who for each in others if self._live is None or self._live.own(each)]

    def _until_turn(self, family: Family, page: AddressList, unix_now: float) -> float:
        readers = self._readers(family, page)
        place = sum(who < family.who for who in readers)
        offset = int.from_bytes(page.target[:2])  # so that different lists are not read in the same second
        return until_turn(place, len(readers) + 1, self._policy.steady, unix_now + offset)

    def _site_size(self, family: Family) -> int:
        """Estimate how many nodes share this node's external IP address."""
        if family.outside is None or family.is_ipv6 or self._live is None:
            return 1
        if self.is_lonely:  # the peers have just started too, and may not be listed yet
            return len(self._live) + 1
        hosts = [record.address.host for record in self.listed() if record.address and self._live.own(record)]
        return hosts.count(family.outside.host) + 1

    def _min_pause(self, family: Family, page: AddressList) -> float:
        """Return the average pause with which this node and the peers that act like it stay within the DHT's limits."""
        if family.who in page.records and not self.is_lonely:
            return SPACING * (len(self._readers(family, page)) + 1)
        return SPACING * (len(self._live or ()) + 1)

    def _keep(self, poller: RecordPoller, now: float) -> None:
        """Store the address list on this DHT node too, since peers may be unable to reach any other DHT node."""
        try:
            self._storage.put(poller.page.target, poller.page.item, "", now)
        except Refusal:  # the storage is full, or another member was faster
            return

    def _written(self, target: bytes) -> None:
        """Read a list of peer addresses that a peer has just stored on this DHT node."""
        for poller in self._pollers():
            if poller.page.target == target and poller.page.read(self._storage.item(target, self._now)):
                poller.tell()

    def _is_own(self, address: Address) -> bool:
        return any(address in (family.outside, family.entrance(self.mapped)) for family in self._families)

    def _add_found(self, address: Address, is_member: bool) -> None:
        if not self._is_own(address) and (is_member or self._unsigned.spend(address, self._now)):
            self._found[address] = None
