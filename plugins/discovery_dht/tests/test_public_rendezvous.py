"""Tests of nodes that have only the network token, and use a simulated public DHT as read-only clients."""

import hashlib

import pytest
from kairos_discovery_dht import rendezvous as module
from kairos_discovery_dht.krpc import Contact, decode_message, encode_query, encode_reply, pack_contacts
from kairos_discovery_dht.policy import PUBLIC, for_metered_link
from kairos_discovery_dht.storage import _Stored

from kairos_core import Address, ProtocolError, RendezvousNames

pytestmark = pytest.mark.simulation

SEEDS = range(8)


def know(*hosts) -> bool:
    return all(other.address in host.found for host in hosts for other in hosts if other is not host)


@pytest.mark.parametrize("seed", SEEDS)
def test_two_nodes_behind_nat_find_each_other_with_only_the_token(public, seed):
    net, entries = public(seed)
    one, two = (net.add(n, "token", entries, nat=True, policy=PUBLIC) for n in (1, 2))
    assert net.run(20, lambda: know(one, two)) < 3.5


@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_find_each_other_despite_packet_loss_and_dead_public_dht_nodes(public, seed):
    net, entries = public(seed, loss=0.05)
    for host in list(net.hosts.values())[: len(net.hosts) // 3]:
        host.is_dead = host.address not in entries[:1]
    one, two = (net.add(n, "token", entries, nat=True, policy=PUBLIC) for n in (1, 2))
    assert net.run(20, lambda: know(one, two)) < 4


def test_a_node_stays_below_the_query_rate_that_public_dht_hosts_block(public):
    net, entries = public(1)
    host = net.add(1, "token", entries, policy=PUBLIC)
    for _ in range(12):
        host.asked.clear()
        net.run(10)
        assert max(host.asked.values(), default=0) <= 2 * PUBLIC.to_one, "an address may be that of a whole site"


def test_the_public_bootstrap_hosts_are_queried_mostly_at_startup(public):
    net, entries = public(1)
    one, two = (net.add(n, "token", entries, policy=PUBLIC) for n in (1, 2))
    net.run(5)
    assert sum(one.asked[entry] for entry in entries) <= 12
    one.asked.clear()
    net.run(600)
    assert sum(host.asked[entry] for entry in entries for host in (one,)) <= 60, "they may be among the closest nodes"
    assert know(one, two)


def test_nodes_that_already_have_peers_send_few_queries(public):
    net, entries = public(1)
    fleet = [net.add(n, "token", entries, nat=True, policy=PUBLIC, is_lonely=False) for n in range(1, 21)]
    net.run(120)
    assert max(host.sent for host in fleet) < 200
    for host in fleet:
        host.sent = 0
    net.run(3600)
    assert sum(host.sent for host in fleet) / 3600 < 1.5, "queries per second, for twenty nodes together"


def test_a_new_node_and_long_running_members_find_each_other(public):
    net, entries = public(1)
    old = [net.add(n, "token", entries, nat=True, policy=PUBLIC, is_lonely=False) for n in range(1, 6)]
    net.run(1800)
    new = net.add(9, "token", entries, nat=True, policy=PUBLIC)
    assert net.run(20, lambda: len(new.found) >= 5) < 3
    assert net.run(200, lambda: any(new.address in host.found for host in old)) < 90


def test_a_node_does_not_reply_to_queries_in_the_public_dht(public):
    net, entries = public(1)
    host = net.add(1, "token", entries, policy=PUBLIC)
    net.run(5)
    for method, target in ((b"ping", {}), (b"get", {b"target": bytes(20)})):
        with pytest.raises(ProtocolError, match="dht_read_only"):
            host.rendezvous.receive(encode_query(b"1", bytes(20), method, target), entries[0], net.now, 0.0)
    assert not list(host.rendezvous.datagrams_to_send())


def test_private_addresses_returned_by_public_dht_nodes_are_not_queried(public):
    net, entries = public(1)
    host = net.add(1, "token", entries, policy=PUBLIC)
    inside = [Address("192.168.1.1", 53), Address("10.0.0.1", 161), Address("fd00::1", 1)]
    host.rendezvous.handle_timer(net.now, 0.0)
    asked = {address: decode_message(data) for data, address in host.rendezvous.datagrams_to_send()}
    for address, query in asked.items():
        nodes = pack_contacts([Contact(hashlib.sha1(str(each).encode()).digest(), each) for each in inside])
        host.rendezvous.receive(encode_reply(query.transaction, bytes(20), host.address, nodes), address, net.now, 0.0)
    net.run(5)
    assert asked
    assert not {*inside} & {*host.asked}


def test_the_dht_node_id_is_regenerated_once_the_external_address_is_known(public):
    net, entries = public(1)
    host = net.add(1, "token", entries, policy=PUBLIC)
    before = host.rendezvous._families[0].questions.me
    net.run(1)
    assert host.rendezvous._families[0].questions.me != before
    assert host.rendezvous.outside == host.address


def test_two_separate_sets_of_nodes_meet_within_two_minutes_once_connected(public):
    net, entries = public(1)
    groups = [
        [net.add(n, "token", [], nat=True, policy=PUBLIC, is_lonely=False) for n in numbers]
        for numbers in ((1, 2, 3), (4, 5, 6))
    ]
    net.run(300)
    for host in (*groups[0], *groups[1]):
        host.rendezvous.enter(entries, net.now)
        net.wake(host)

    def have_met() -> bool:
        one, other = ({address for host in group for address in host.found} for group in groups)
        return any(host.address in other for host in groups[0]) and any(host.address in one for host in groups[1])

    assert net.run(300, have_met) < 120


def test_public_dht_discovery_keeps_working_when_the_lookup_key_rotates(public):
    net, entries = public(1)
    old = [net.add(n, "token", entries, nat=True, policy=PUBLIC) for n in (1, 2)]
    net.run(60)
    turned = RendezvousNames(("e1",), frozenset({"e0", "e1", "e2", "join"}))
    for host in old:
        host.rendezvous.is_lonely = False
        host.rendezvous.use(turned, net.now)
        net.wake(host)
    new = net.add(3, "token", entries, nat=True, policy=PUBLIC)
    new.rendezvous.use(turned, net.now)
    assert net.run(20, lambda: len(new.found) >= 2) < 4


def public_storages(net):
    return [host.rendezvous._storage for address, host in net.hosts.items() if int(address.host.split(".")[2]) > 100]


def test_forged_announcements_are_ignored_if_the_dht_stores_the_signed_address_list(public):
    net, entries = public(1)
    one, two = (net.add(n, "token", entries, nat=True, policy=PUBLIC) for n in (1, 2))
    net.run(10)
    place = one.rendezvous._families[0].readings["e0"].page.announcement
    for storage in public_storages(net):
        given = {Address(f"203.0.{n % 200}.{n // 200 + 1}", 7373): _Stored("", net.now + 900, {}) for n in range(400)}
        storage._places[place] = given
    late = net.add(3, "token", entries, nat=True, policy=PUBLIC)
    net.run(60)
    assert {*late.found} == {one.address, two.address}


def test_forged_announcements_are_rate_limited_if_the_public_dht_cannot_store_items(public):
    net, entries = public(1)
    for storage in public_storages(net):

        def old(query, source, now, answered=storage._answered):
            """Answer like a node without BEP 44 support."""
            given = answered(query, source, now)
            return {key: value for key, value in given.items() if query.method != b"get" or key == b"nodes"}

        storage._answered = old
    one, two = (net.add(n, "token", entries, nat=True, policy=PUBLIC) for n in (1, 2))
    assert net.run(30, lambda: know(one, two)) < 15, "by announcements"
    place = one.rendezvous._families[0].readings["e0"].page.announcement
    for storage in public_storages(net):
        given = {Address(f"203.0.{n % 200}.{n // 200 + 1}", 7373): _Stored("", net.now + 900, {}) for n in range(400)}
        storage._places.setdefault(place, {}).update(given)
    late = net.add(3, "token", entries, nat=True, policy=PUBLIC)
    net.run(50)
    assert len(late.found) <= module.UNSIGNED_TOTAL * 6


def test_a_replayed_address_list_hides_a_member_for_at_most_a_minute(public):
    net, entries = public(1)
    one = net.add(1, "token", entries, nat=True, policy=PUBLIC)
    net.run(10)
    target = one.rendezvous._families[0].readings["e0"].page.target
    before = {storage: dict(storage._places[target]) for storage in public_storages(net) if target in storage._places}
    two = net.add(2, "token", entries, nat=True, policy=PUBLIC)
    assert net.run(30, lambda: know(one, two)) < 20
    net.run(20)
    for host in (one, two):
        host.rendezvous.is_lonely = False
    for storage, place in before.items():
        storage._places[target] = place
    late = net.add(3, "token", entries, nat=True, policy=PUBLIC)
    assert net.run(200, lambda: {one.address, two.address} <= {*late.found}) < 60


def test_nodes_on_metered_links_send_fewer_queries_and_still_find_a_new_node(public):
    sent = []
    for policy in (PUBLIC, for_metered_link(PUBLIC)):
        net, entries = public(1)
        old = [net.add(n, "token", entries, nat=True, policy=policy, is_lonely=False) for n in range(1, 4)]
        net.run(600)
        before = sum(host.sent for host in old)
        net.run(3600)
        sent.append(sum(host.sent for host in old) - before)
    assert sent[1] < sent[0] / 3
    new = net.add(9, "token", entries, nat=True, policy=PUBLIC)
    net.run(700)
    assert all(new.address in host.found for host in old)
