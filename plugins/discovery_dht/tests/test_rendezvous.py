"""Tests of nodes that have the network token and the address of a private DHT, on a simulated clock."""

import random

import pytest
from kairos_discovery_dht import rendezvous as module
from kairos_discovery_dht.krpc import encode_query

from kairos_core import Address, RendezvousNames

pytestmark = pytest.mark.simulation

SEEDS = range(12)


def know(*hosts) -> bool:
    return all(other.address in host.found for host in hosts for other in hosts if other is not host)


def dht(net, count=1):
    """Start DHT nodes that know each other and use a different network token."""
    addresses = [Address(f"198.51.{200 + n}.2", 7373) for n in range(count)]
    for n in range(count):
        net.add(200 + n, "of somebody else", addresses)
    return addresses


@pytest.mark.parametrize("seed", SEEDS)
def test_two_nodes_behind_nat_find_each_other_through_one_dht_node(internet, seed):
    net = internet(seed)
    bootstrap = dht(net)
    one, two = (net.add(n, "token", bootstrap, nat=True) for n in (1, 2))
    assert net.run(20, lambda: know(one, two)) < 2.5


@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_find_each_other_despite_packet_loss_and_dead_private_dht_nodes(internet, seed):
    net = internet(seed, loss=0.05)
    bootstrap = dht(net, 9)
    for address in bootstrap[:3]:
        net.hosts[address].is_dead = True
    one, two = (net.add(n, "token", bootstrap, nat=True) for n in (1, 2))
    assert net.run(20, lambda: know(one, two)) < 6


@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_find_each_other_over_a_satellite_link(internet, seed):
    net = internet(seed, delay=0.4)
    bootstrap = dht(net, 2)
    one, two = (net.add(n, "token", bootstrap, nat=True) for n in (1, 2))
    assert net.run(30, lambda: know(one, two)) < 12


def test_a_member_can_be_the_only_bootstrap_node(internet):
    net = internet(1)
    address = Address("198.51.1.2", 7373)
    one, two = net.add(1, "token", [address]), net.add(2, "token", [address], nat=True)
    assert net.run(20, lambda: know(one, two)) < 2.5


def test_networks_with_different_tokens_do_not_find_each_other_in_one_dht(internet):
    net = internet(1)
    bootstrap = dht(net)
    ours = [net.add(n, "ours", bootstrap) for n in (1, 2)]
    theirs = [net.add(n, "theirs", bootstrap) for n in (3, 4)]
    net.run(30)
    assert know(*ours)
    assert know(*theirs)
    assert not {each.address for each in theirs} & {address for one in ours for address in one.found}


def test_a_new_node_and_long_running_members_find_each_other(internet):
    net = internet(1)
    bootstrap = dht(net)
    old = [net.add(n, "token", bootstrap, nat=True) for n in (1, 2, 3)]
    net.run(60)
    for host in old:
        host.rendezvous.is_lonely = False
    net.run(1800)
    new = net.add(4, "token", bootstrap, nat=True)
    assert net.run(20, lambda: len(new.found) >= 3) < 1.5
    assert net.run(200, lambda: any(new.address in host.found for host in old)) < 25


@pytest.mark.parametrize("hours", [-1, 1, -200_000])
def test_nodes_find_each_other_despite_clock_skew(internet, hours):
    net = internet(1)
    bootstrap = dht(net)
    one = net.add(1, "token", bootstrap, nat=True)
    two = net.add(2, "token", bootstrap, nat=True, clock=max(0.0, 1_800_000_000.0 + 3600 * hours))
    epoch = max(-1, min(hours, 1))
    accepted = frozenset({f"e{epoch - 1}", f"e{epoch}", f"e{epoch + 1}", "join"})
    two.rendezvous.use(RendezvousNames((f"e{epoch}",), accepted), net.now)
    assert net.run(60, lambda: know(one, two)) < 12


def test_private_dht_discovery_keeps_working_when_the_lookup_key_rotates(internet):
    net = internet(1)
    bootstrap = dht(net)
    old = [net.add(n, "token", bootstrap, nat=True) for n in (1, 2)]
    net.run(60)
    for host in old:
        host.rendezvous.is_lonely = False
        host.rendezvous.use(RendezvousNames(("e1",), frozenset({"e0", "e1", "e2", "join"})), net.now)
        net.wake(host)
    new = net.add(3, "token", bootstrap, nat=True)
    new.rendezvous.use(RendezvousNames(("e1",), frozenset({"e0", "e1", "e2", "join"})), net.now)
    assert net.run(20, lambda: len(new.found) >= 2) < 2
    net.run(120)
    late = net.add(4, "token", bootstrap, nat=True)
    late.rendezvous.use(RendezvousNames(("e2",), frozenset({"e1", "e2", "e3", "join"})), net.now)
    assert net.run(20, lambda: len(late.found) >= 3) < 4


def test_a_departed_node_is_removed_from_the_address_lists(internet):
    net = internet(1)
    bootstrap = dht(net)
    one, two = (net.add(n, "token", bootstrap) for n in (1, 2))
    net.run(20)
    one.rendezvous.depart(net.now)
    net.wake(one)
    assert net.run(5, lambda: one.rendezvous.has_departed) < 0.2
    one.is_dead = True
    net.run(2 * net.delay)  # its last write is still on the way
    late = net.add(3, "token", bootstrap)
    net.run(20)
    assert two.address in late.found
    assert one.address not in late.found


@pytest.mark.parametrize("slow_nodes", [1, 2])
def test_a_dht_node_that_replies_late_learns_of_a_departure(internet, slow_nodes):
    net = internet(1)
    bootstrap = dht(net, 2)
    one = net.add(1, "token", bootstrap)
    net.run(20)
    slow = [net.hosts[address] for address in bootstrap[:slow_nodes]]
    net.slow = {host.address: 2.0 for host in slow}
    one.rendezvous.depart(net.now)
    net.wake(one)
    net.run(0.5, lambda: one.rendezvous.has_departed)
    one.rendezvous.finish_departure(net.now, one.clock + net.now)
    assert one.rendezvous.has_departed
    net.wake(one)
    net.run(0.001)
    one.is_dead = True
    net.run(5)
    net.slow = {}
    for address in bootstrap[slow_nodes:]:
        net.hosts[address].is_dead = True
    two, three = (net.add(n, "token", bootstrap) for n in (2, 3))
    net.run(20)
    assert two.address in three.found
    assert one.address not in {*two.found, *three.found}


def test_a_node_with_peers_sends_few_queries(internet):
    net = internet(1)
    bootstrap = dht(net, 3)
    hosts = [net.add(n, "token", bootstrap) for n in range(1, 6)]
    net.run(60)
    for host in hosts:
        host.rendezvous.is_lonely = False
        host.sent = 0
    net.run(900)
    assert max(host.sent for host in hosts) < 200, "a datagram in five seconds"


def test_a_node_sends_fewer_than_50_queries_in_ten_seconds_to_one_host(internet):
    net = internet(1)
    bootstrap = dht(net)
    host = net.add(1, "token", bootstrap)
    before = most = 0
    for _ in range(12):
        net.run(10)
        most, before = max(most, host.sent - before), host.sent
    assert most < 50


def test_replies_to_a_query_flood_are_rate_limited(internet):
    net = internet(1)
    [address] = dht(net)
    flooder = net.add(1, "token", [])
    for number in range(1000):
        net.send(flooder, encode_query(b"%d" % number, b"f" * 20, b"get", {b"target": b"t" * 20}), address)
    net.run(5)
    assert net.hosts[address].sent <= module.ANSWERS_TO_ONE + 50, "plus its own queries"
    others = [net.add(n, "token", [address]) for n in (2, 3)]
    assert net.run(20, lambda: know(*others)) < 3


def test_forged_dht_announcements_yield_only_a_limited_number_of_addresses(internet):
    """Hundreds of non-members announce themselves in a DHT that stores no mutable items."""
    net = internet(1)
    bootstrap = dht(net)
    server = net.hosts[bootstrap[0]].rendezvous
    answered = server._storage._answered

    def old(query, source, now):
        """Answer like a node without BEP 44 support."""
        given = answered(query, source, now)
        return {key: value for key, value in given.items() if query.method != b"get" or key == b"nodes"}

    server._storage._answered = old
    one, two = (net.add(n, "token", bootstrap, nat=True) for n in (1, 2))
    assert net.run(20, lambda: know(one, two)) < 4, "by announcements"
    poller = one.rendezvous._families[0].readings["e0"]
    place = server._storage._places[poller.page.announcement]
    chance = random.Random(1)
    for _ in range(400):
        non_member = Address(f"203.0.{chance.randrange(256)}.{chance.randrange(1, 255)}", 7373)
        place[non_member] = place[one.address]
    late = net.add(3, "token", bootstrap)
    net.run(50)
    assert len(late.found) <= module.UNSIGNED_TOTAL * 6


def test_a_node_publishes_its_router_port_mapping_unless_behind_double_nat(internet):
    net = internet(1)
    server = net.add(1, "another", [])
    one, two, three = (net.add(number, "ours", [server.address]) for number in (2, 3, 4))
    one.rendezvous.mapped = Address(one.address.host, 40001)
    two.rendezvous.mapped = Address("100.64.0.9", 40002)
    net.run(10)
    assert one.rendezvous.mapped in three.found
    assert two.rendezvous.mapped not in three.found
    assert two.address in three.found
    assert one.rendezvous.mapped not in one.found, "a node ignores its own address"


def test_members_learn_the_currently_published_relays_from_the_dht(internet):
    net = internet(1)
    bootstrap = dht(net)
    told, untold = (net.add(n, "token", bootstrap, nat=True, is_lonely=False) for n in (1, 2))
    told.rendezvous.named_relays = ("relay.example:443",)
    assert net.run(20, lambda: untold.rendezvous.found_relays == ("relay.example:443",)) < 2.5
    net.run(9000, lambda: not untold.rendezvous.found_relays)
    assert untold.rendezvous.found_relays
    told.rendezvous.named_relays = ()
    net.run(9000)
    assert not untold.rendezvous.found_relays
