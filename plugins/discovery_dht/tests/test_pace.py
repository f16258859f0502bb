"""How soon members notice a new or moved node in the public DHT, and what that costs."""

from collections import Counter

import pytest
from kairos_discovery_dht.policy import PUBLIC, for_metered_link
from kairos_discovery_dht.record_ids import RecordOwners, record_ids

from kairos_core import Address, PeerId, RendezvousNames

pytestmark = pytest.mark.simulation

LIBTORRENT_LIMIT = 50  # datagrams from one address in ten seconds


def peer(number):
    return PeerId(bytes([number]) * 32)


def add_members(net, entries, numbers, policy=PUBLIC):
    """Start nodes that reach each other, and no other node."""
    hosts = []
    for number in numbers:
        ids = record_ids(peer(number), is_bridge=False)
        host = net.add(number, "token", entries, nat=True, policy=policy, is_lonely=False, record_ids=ids)
        live = RecordOwners([peer(other) for other in numbers if other != number], lambda _: ())
        host.rendezvous.set_live(live, net.now, host.clock + net.now)
        hosts.append(host)
    return hosts


def lose_a_peer(net, hosts):
    for host in hosts:
        host.rendezvous.set_lost(frozenset({peer(99)}), net.now)
        net.wake(host)


def sent_within(net, hosts, seconds):
    before = sum(host.sent for host in hosts)
    net.run(seconds)
    return sum(host.sent for host in hosts) - before


def test_members_notice_each_new_node_within_one_turn_however_many_stale_records_there_are(public):
    net, entries = public(1)
    old = add_members(net, entries, (1, 2, 3))
    net.run(300)
    for number in range(10, 22):
        new = net.add(number, "token", entries, nat=True, policy=PUBLIC)
        assert net.run(200, lambda new=new: any(new.address in host.found for host in old)) < PUBLIC.steady + 3
        new.is_dead = True
        net.run(number)


@pytest.mark.parametrize("outage", [3, 60])
def test_a_new_address_is_found_within_seconds_after_an_outage(public, outage):
    net, entries = public(2)
    stays, moves = add_members(net, entries, (1, 2))
    net.run(300)
    del net.hosts[moves.address]
    lose_a_peer(net, [stays, moves])
    net.run(outage)
    moves.address = Address("198.51.77.2", 7373)
    net.hosts[moves.address] = moves
    assert net.run(200, lambda: moves.address in stays.found) < 5 + outage / 6


def test_the_search_for_a_machine_that_stays_off_slows_down_and_sooner_on_a_metered_link(public):
    costs = []
    for policy in (PUBLIC, for_metered_link(PUBLIC)):
        net, entries = public(1)
        hosts = add_members(net, entries, (1, 2), policy)
        net.run(300)
        idle = sent_within(net, hosts, 1200)
        lose_a_peer(net, hosts)
        costs.append(sent_within(net, hosts, 1200) - idle)
        assert sent_within(net, hosts, 1200) < 1.1 * idle + 50  # includes the renewal of the records
    assert 0 < costs[1] < costs[0] / 2
    assert costs[0] < 1200


def test_twenty_searching_nodes_together_stay_below_the_rate_that_libtorrent_blocks(public):
    net, entries = public(1)
    site = add_members(net, entries, range(1, 21))
    net.run(200)
    lose_a_peer(net, site)
    for _ in range(6):
        for host in site:
            host.asked.clear()
        net.run(10)
        assert 0 < max(sum((host.asked for host in site), Counter()).values()) < LIBTORRENT_LIMIT


def test_members_are_in_the_list_of_a_new_epoch_within_half_a_minute(public):
    net, entries = public(1)
    old = add_members(net, entries, (1, 2))
    net.run(100)
    for host in old:
        host.rendezvous.use(RendezvousNames(("e1",), frozenset({"e0", "e1", "e2"})), net.now)
        net.wake(host)
    net.run(25)
    new = net.add(3, "token", entries, nat=True, policy=PUBLIC)
    new.rendezvous.use(RendezvousNames(("e1",), frozenset({"e1"})), net.now)
    net.run(3)
    assert {record.address for record in new.rendezvous.listed()} == {host.address for host in old}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("policy", "megabytes"), [(PUBLIC, 20), (for_metered_link(PUBLIC), 6)], ids=["free", "metered"]
)
def test_a_day_costs_each_of_three_members_some_megabytes(public, policy, megabytes):
    net, entries = public(1)
    hosts = add_members(net, entries, (1, 2, 3), policy)
    for hour in range(24):  # the names rotate with the token's keys
        accepted = frozenset({f"e{hour - 1}", f"e{hour}", f"e{hour + 1}", "join"})
        for host in hosts:
            host.rendezvous.use(RendezvousNames((f"e{hour}",), accepted), net.now)
            net.wake(host)
        net.run(3600)
    most = max(host.traffic for host in hosts) / 1e6
    print(f"{most:.1f} MB a day")
    assert 0 < most < megabytes
