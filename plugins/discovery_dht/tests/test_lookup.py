import random

import pytest
from kairos_discovery_dht.krpc import Contact
from kairos_discovery_dht.lookup import (
    CLOSEST,
    LATE,
    LOST,
    MAX_ASKED,
    MAX_KNOWN,
    PARALLEL,
    SLOW,
    Lookup,
    network_of,
)
from kairos_discovery_dht.node_id import make_node_id

from kairos_core import Address

TARGET = bytes(20)


def node(number: int, distance: int | None = None) -> Contact:
    identifier = (number if distance is None else distance).to_bytes(20)
    return Contact(identifier, Address(f"10.{number // 250}.{number % 250}.1", 6881))


def distance(contact: Contact) -> int:
    return int.from_bytes(contact.id)


class Nodes:
    """A simulated DHT of `count` nodes with random IDs. Each node knows 8 others near any target ID."""

    def __init__(self, count: int, seed: int) -> None:
        chance = random.Random(seed)
        self.all = {each.address: each for each in (node(n, chance.getrandbits(150) + 1) for n in range(count))}
        self.dead = set(chance.sample(sorted(self.all, key=str)[1:], count // 3))
        self._chance = chance

    def near(self) -> list[Contact]:
        known = self._chance.sample(list(self.all.values()), len(self.all) // 2)
        return sorted(known, key=distance)[:8]

    def search(self, lookup: Lookup) -> float:
        """Run a lookup in which live nodes reply after 0.1 s. Return its duration."""
        now, answers = 0.0, list[tuple[float, Address]]()
        while not lookup.is_done(now):
            answers += [(now + 0.1, address) for address in lookup.next(now) if address not in self.dead]
            due = [answer for answer in answers if answer[0] <= now]
            answers = [answer for answer in answers if answer[0] > now]
            for _, address in due:
                lookup.answered(self.all[address], self.near(), b"token", now)
            if not due:
                now = min([lookup.next_timer(now), *(moment for moment, _ in answers)])
        return now


@pytest.mark.parametrize("seed", range(20))
def test_a_lookup_finds_the_closest_live_nodes_when_a_third_are_dead(seed: int) -> None:
    nodes = Nodes(60, seed)
    lookup = Lookup(TARGET, [next(iter(nodes.all.values()))])
    took = nodes.search(lookup)
    found = [contact for contact, _ in lookup.closest()]
    alive = sorted((each for address, each in nodes.all.items() if address not in nodes.dead), key=distance)
    assert len(set(found) & set(alive[:CLOSEST])) >= CLOSEST - 2
    assert (took < 4, lookup.asked <= MAX_ASKED) == (True, True)


def test_a_lookup_without_replies_retries_and_then_times_out() -> None:
    lookup = Lookup(TARGET, [node(1)])
    assert lookup.next(0.0) == [node(1).address]
    assert not lookup.is_done(SLOW + 0.1), "a satellite takes longer"
    assert lookup.next(SLOW + 0.1) == [node(1).address], "the first datagram may be lost"
    assert lookup.next_timer(2 * SLOW + 0.2) == LOST
    assert lookup.is_done(LOST)
    assert lookup.closest() == []


def test_a_dht_lookup_waits_longer_for_replies_on_a_slow_link() -> None:
    lookup = Lookup(TARGET, [node(1), node(2)])
    lookup.next(0.0)
    lookup.answered(node(1), (), None, 0.9)
    assert not lookup.is_done(0.9)
    lookup.answered(node(2), (), None, 0.95)
    assert lookup.is_done(0.95)


def after_a_quick_reply(**options) -> Lookup:
    """Return a lookup whose first node has replied after 0.05 s with six closer nodes."""
    lookup = Lookup(TARGET, [node(9)], **options)
    lookup.next(0.0)
    lookup.answered(node(9), [node(n) for n in range(1, 7)], None, 0.05)
    return lookup


def test_a_lookup_queries_other_nodes_while_it_awaits_late_replies() -> None:
    lookup = after_a_quick_reply()
    assert len(lookup.next(0.05)) == PARALLEL
    assert lookup.next(0.1) == []
    assert lookup.next_timer(0.1) == 0.05 + LATE
    assert lookup.next(0.05 + LATE) == [node(5).address, node(6).address]
    for number in (5, 6):
        lookup.answered(node(number), (), None, 0.25)
    assert not lookup.is_done(0.5), "they may be on another continent"
    assert lookup.is_done(0.05 + SLOW)
    assert lookup.silent() == {node(n).address for n in range(1, 5)}


def test_previously_unresponsive_nodes_are_queried_with_a_short_timeout() -> None:
    lookup = after_a_quick_reply(doubted={node(n).address for n in range(1, 5)})
    assert lookup.next(0.05) == [node(n).address for n in range(1, 7)]
    for number in (1, 5, 6):
        lookup.answered(node(number), (), None, 0.1)
    assert not lookup.is_done(0.1)
    assert lookup.is_done(0.05 + LATE)
    assert [contact for contact, _ in lookup.closest()] == [node(1), node(5), node(6), node(9)]


def test_a_lookup_stops_waiting_for_slow_nodes_once_it_finds_the_dht_item() -> None:
    lookup = after_a_quick_reply()
    lookup.next(0.05)
    lookup.next(0.05 + LATE)
    for number in (5, 6):
        lookup.answered(node(number), (), None, 0.25)
    lookup.has_item = True
    assert lookup.is_done(0.25)


def test_one_delayed_reply_does_not_slow_down_the_lookup() -> None:
    lookup = Lookup(TARGET, [node(9)])
    lookup.next(0.0)
    lookup.answered(node(9), [node(1), node(2)], None, 1.1)
    lookup.next(1.1)
    assert not lookup.is_done(1.1 + SLOW), "the link may be so slow"
    lookup.answered(node(1), (), None, 1.2)
    assert lookup.is_done(1.1 + SLOW)


def test_a_lookup_is_bounded_when_nodes_keep_inventing_closer_nodes() -> None:
    lookup, now, distance = Lookup(TARGET, [node(1, 1 << 150)]), 0.0, 1 << 149
    number = 2
    while not lookup.is_done(now):
        now += 0.01
        for address in lookup.next(now):
            lies = [node(number + n, distance - n) for n in range(16)]
            number, distance = number + 16, distance - 16
            lookup.answered(Contact(bytes(20), address), lies, None, now)
    assert lookup.asked <= MAX_ASKED
    assert len(lookup._known) <= MAX_KNOWN + MAX_ASKED


def test_nodes_with_invented_ids_do_not_displace_nodes_with_valid_ids() -> None:
    addresses = [Address(f"198.18.{n}.{n}", 6881) for n in range(1, 13)]
    honest = {each: Contact(make_node_id(each.host, random.Random(each.host)), each) for each in addresses}
    invented = (node(n, 10_000 - n) for n in range(1, 5000))
    known = {each.address: each for each in [node(0, 10_000), honest[addresses[0]]]}
    lookup, now = Lookup(TARGET, list(known.values())), 0.0
    while not lookup.is_done(now):
        now += 0.01
        for address in lookup.next(now):
            named = list(honest.values()) if address in honest else [next(invented) for _ in range(16)]
            known |= {each.address: each for each in named}
            lookup.answered(known[address], named, b"token", now)
    assert {contact for contact, _ in lookup.closest()} >= {*sorted(honest.values(), key=distance)[:CLOSEST]}


def test_a_lookup_result_omits_nodes_that_return_no_write_token() -> None:
    nodes = {node(n).address: node(n) for n in range(1, 17)}
    lookup = Lookup(TARGET, nodes.values(), needs_token=True)
    while not lookup.is_done(0.0):
        for address in lookup.next(0.0):
            lookup.answered(nodes[address], (), b"token" if distance(nodes[address]) > 8 else None, 0.0)
    assert [contact for contact, _ in lookup.closest()] == [node(n) for n in range(9, 17)]


def test_a_lookup_uses_at_most_three_nodes_per_subnet() -> None:
    lookup = Lookup(TARGET, [node(1)])
    lookup.next(0.0)
    crowd = [Contact(n.to_bytes(20), Address("198.51.100.7", 1000 + n)) for n in range(1, 200)]
    lookup.answered(node(1), crowd, None, 0.1)
    assert len(lookup.next(0.2)) == 3 < PARALLEL


def test_an_unsolicited_reply_is_ignored() -> None:
    lookup = Lookup(TARGET, [node(1)])
    lookup.answered(node(1), [node(2)], b"token", 0.0)
    lookup.answered(node(3), [node(2)], b"token", 0.0)
    assert lookup.closest() == []


def test_subnets_are_24_bit_prefixes_for_ipv4_and_56_bit_for_ipv6() -> None:
    assert network_of(Address("198.51.100.7", 1)) == "198.51.100.0/24"
    assert network_of(Address("2001:db8:0:12ff::7", 1)) == "2001:db8:0:1200::/56"
