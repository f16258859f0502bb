"""Tests with two sites in a simulated public DHT. Its millions of IPv4 and IPv6 nodes are computed on demand."""

import hashlib
import heapq
import itertools
import random
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address

import pytest
from kairos_discovery_dht.contacts import Contacts
from kairos_discovery_dht.krpc import Contact, decode_message, encode_reply, pack_contacts
from kairos_discovery_dht.policy import PUBLIC
from kairos_discovery_dht.rendezvous import Rendezvous

from kairos_core import Address, RendezvousNames

pytestmark = pytest.mark.simulation

BITS = {4: 23, 6: 20}
"""A family has 2 ** BITS nodes. The number of a node is the first bits of its ID."""

ENTRIES = (Address("2001:db8:e::1", 6881), Address("198.18.0.1", 6881))
SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 10))]


@dataclass(eq=False)
class Site:
    rendezvous: Rendezvous
    addresses: dict[int, Address]
    found: set[Address] = field(default_factory=set)
    timer: float = float("inf")


class LargeDht:
    """A simulated DHT: 30 % of nodes are dead, 10 % give no write token, and none mixes IPv4 and IPv6 (BEP 32)."""

    def __init__(self, seed: int) -> None:
        self.now, self._seed = 0.0, seed
        self._events, self._order = [], itertools.count()
        self._numbers, self._items = {}, {}
        self.gives_tokens = True

    def add(self, number: int, families: tuple[int, ...]) -> Site:
        hosts = {4: f"198.51.{number}.2", 6: f"2001:db8:{number}::2"}
        chance = random.Random(f"{self._seed} {number}")
        part = Rendezvous(lambda purpose: self._hash(purpose).to_bytes(32), ENTRIES, Contacts(), chance, PUBLIC)
        part.is_lonely = True
        part.use(RendezvousNames(("now",), frozenset({"now"})), self.now)
        site = Site(part, {family: Address(hosts[family], 7373) for family in families})
        self._flush(site)
        return site

    def run(self, seconds: float, until=lambda: False) -> bool:
        """Advance the clock, and return whether the condition was met in time."""
        end = self.now + seconds
        while self._events[0][0] <= end and not until():
            self.now, _, site, datagram = heapq.heappop(self._events)
            if datagram:
                site.rendezvous.receive(*datagram, self.now, 1.8e9 + self.now)
            elif self.now == site.timer:
                site.timer = float("inf")
                site.rendezvous.handle_timer(self.now, 1.8e9 + self.now)
            self._flush(site)
        return until()

    def _flush(self, site: Site) -> None:
        for data, to in site.rendezvous.datagrams_to_send():
            family, query = 6 if to.is_ipv6 else 4, decode_message(data)
            if family in site.addresses and (answer := self._answer(family, to, query)):
                reply = encode_reply(query.transaction, answer[0], site.addresses[family], answer[1])
                arrival = self.now + 0.03 + self._hash(site.addresses, to) % 300 / 1000
                heapq.heappush(self._events, (arrival, next(self._order), site, (reply, to)))
        site.found.update(site.rendezvous.addresses_found())
        moment = max(site.rendezvous.next_timer(self.now), self.now + 0.005)
        if moment < site.timer:
            site.timer = moment
            heapq.heappush(self._events, (moment, next(self._order), site, None))

    def _answer(self, family, address, query):
        """Return the ID of a node and the values of its reply, or None if it is dead."""
        if address in ENTRIES:
            numbers = [self._hash(self.now, n) % 2 ** BITS[family] for n in range(8)]
            return bytes(20), pack_contacts([self._contact(family, number) for number in numbers])
        number, given = self._numbers[address], query.arguments
        percentile, values = self._hash("kind", address) % 100, {}
        if percentile < 30:
            return None
        if query.method == b"put":
            if given[b"seq"] > self._items.get(address, {b"seq": -1})[b"seq"]:
                self._items[address] = {key: given[key] for key in (b"k", b"seq", b"sig", b"v")}
        elif target := given.get(b"target") or given.get(b"info_hash"):
            values = pack_contacts([self._contact(family, each) for each in self._bucket(family, number, target)])
            if percentile >= 40 and self.gives_tokens:
                values |= {b"token": b"token", **self._items.get(address, {})}
        return self._contact(family, number).id, values

    def _bucket(self, family: int, number: int, target: bytes) -> list[int]:
        """Return the eight DHT nodes that a node knows near a target ID. They share one more ID bit with the target."""
        goal = int.from_bytes(target) >> 160 - BITS[family]
        free = (number ^ goal).bit_length() - 1
        if free <= 3:
            return [goal ^ distance for distance in range(9) if goal ^ distance != number][:8]
        return [goal >> free << free | self._hash(number, free, n) % 2**free for n in range(8)]

    def _contact(self, family: int, number: int) -> Contact:
        noise = self._hash(family, number)
        ip = IPv4Address((11 << 24) + number * 131) if family == 4 else IPv6Address(0x2A << 120 | noise >> 40)
        address = Address(str(ip), 6881)
        self._numbers[address] = number
        return Contact((number << 160 - BITS[family] | noise >> BITS[family]).to_bytes(20), address)

    def _hash(self, *values) -> int:
        return int.from_bytes(hashlib.blake2b(repr((self._seed, values)).encode(), digest_size=20).digest())


def have_met(one: Site, two: Site) -> bool:
    """Return whether the two sites know each other's address in every IP version that both have."""
    shared = one.addresses.keys() & two.addresses.keys()
    return all(one.addresses[family] in two.found and two.addresses[family] in one.found for family in shared)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("first", "second"), [((4, 6), (4,)), ((6,), (4, 6)), ((4, 6), (4, 6))], ids=str)
def test_two_sites_find_each_other_over_every_ip_version_they_share(seed, first, second):
    dht = LargeDht(seed)
    one = dht.add(1, first)
    dht.run(5)
    two = dht.add(2, second)
    assert dht.run(60, lambda: have_met(one, two))
    assert not one.found & {*one.addresses.values()}


def test_a_node_uses_the_address_list_again_once_the_dht_can_store_it():
    dht = LargeDht(0)
    dht.gives_tokens = False
    one = dht.add(1, (4,))
    assert dht.run(30, lambda: one.rendezvous._families[0].readings["now"]._uses_announcements)
    dht.gives_tokens = True
    two = dht.add(2, (4,))
    assert dht.run(60, lambda: have_met(one, two))


@pytest.mark.parametrize(("families", "reported"), [((4,), 4), ((6,), 6), ((4, 6), 4)], ids=str)
def test_the_dht_status_shows_ipv4_unless_only_ipv6_works(families, reported):
    dht = LargeDht(0)
    site = dht.add(1, families)
    dht.run(8)
    assert (site.rendezvous.reports.steady, site.rendezvous.unanswered) == (site.addresses[reported], 0)
    assert {address.is_ipv6 for address in site.rendezvous.mirrors} == {reported == 6}
