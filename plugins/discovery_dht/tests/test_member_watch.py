"""Which of the members in the DHT are reported as not answering, and get hole-punching datagrams."""

import pytest
from kairos_discovery_dht.address_record import Record
from kairos_discovery_dht.member_watch import MemberWatch
from kairos_discovery_dht.policy import PUBLIC
from kairos_discovery_dht.record_ids import record_ids

from kairos_core import Address, PeerId
from kairos_core.interfaces.discovery_host import DiscoveryResources

ME, OTHER = PeerId(b"m" * 32), PeerId(b"o" * 32)


class Node(DiscoveryResources):
    """A node whose state the test sets."""

    peers = live_peers = frozenset()
    local_hosts = addresses = reported = knocked = ()
    is_bridge = is_waiting = False
    is_alone = True
    direct_peers = None
    port = 7373

    def addresses_of(self, peer):
        return self.addresses

    def report_unanswered(self, source, addresses):
        self.reported = addresses

    def knock(self, address):
        self.knocked += (address,)


class Scene:
    def __init__(self, public):
        self.net, self.entries = public(1)
        self.node = Node()
        self.host = self.add(1, ME)
        self.watch = MemberWatch(self.node, self.host.rendezvous, PUBLIC)

    def add(self, number, peer, *, is_bridge=False):
        ids = peer and record_ids(peer, is_bridge=is_bridge)
        host = self.net.add(number, "token", self.entries, policy=PUBLIC, record_ids=ids)
        self.net.run(20)
        return host

    def unanswered(self):
        self.watch.observe(self.net.now, self.host.clock + self.net.now)
        self.watch.report(is_reading=False)
        return set(self.node.reported)


@pytest.fixture
def scene(public):
    return Scene(public)


@pytest.mark.parametrize("writer", [OTHER, None], ids=["known by its key", "known by its address"])
def test_a_listed_node_is_reported_until_it_answers(scene, writer):
    other = scene.add(2, writer)
    assert scene.unanswered() == {other.address}
    scene.node.peers = scene.node.live_peers = frozenset({OTHER})
    scene.node.addresses = () if writer else (other.address,)
    assert scene.unanswered() == set()


def test_nobody_waits_for_a_bridge_or_for_a_node_that_has_stopped_cleanly(scene):
    scene.add(2, PeerId(b"b" * 32), is_bridge=True)
    other = scene.add(3, OTHER)
    other.rendezvous.depart(scene.net.now)
    scene.net.wake(other)
    scene.net.run(20)
    assert scene.unanswered() == set()


def test_a_node_that_restarts_at_another_address_replaces_its_record(scene):
    scene.add(2, OTHER).is_dead = True
    moved = scene.add(3, OTHER)
    assert [record.address for record in scene.host.rendezvous.listed()] == [moved.address]


def test_a_removed_machine_is_not_reported_unless_it_lists_itself_again(scene):
    scene.add(2, OTHER).is_dead = True
    scene.node.is_alone = False
    scene.node.peers = frozenset({OTHER})
    assert scene.unanswered() == set()
    scene.node.peers = frozenset()
    for _ in range(3):
        assert scene.unanswered() == set()
        scene.net.run(60)
    returned = scene.add(3, OTHER)
    scene.net.run(60)
    assert scene.unanswered() == {returned.address}


def test_only_a_bridge_reports_known_peers_that_are_offline(scene):
    other = scene.add(2, OTHER)
    scene.node.peers = frozenset({OTHER})
    assert scene.unanswered() == set()
    scene.node.is_bridge = True
    assert scene.unanswered() == {other.address}


def test_the_loss_of_the_internet_ends_the_wait_of_commands_but_not_that_of_the_election(scene):
    other = scene.add(2, OTHER)
    scene.net.loss = 1.0
    scene.net.run(60)
    assert scene.unanswered() == set()
    scene.node.is_waiting = True
    assert scene.unanswered() == {other.address}


def test_a_node_with_peers_keeps_knocking_once_a_minute(scene):
    other = scene.add(2, OTHER)
    scene.host.rendezvous.is_lonely = False
    for second in range(300):
        scene.watch.observe(scene.net.now + second, 6000.0 + second)
    assert scene.node.knocked == (other.address,) * 5


def test_a_forwarded_port_is_tried_if_another_sites_router_has_changed_the_port(scene, monkeypatch):
    records = [Record(record_ids(OTHER, is_bridge=False)[0], 1, Address(scene.host.address.host, 40000))]
    monkeypatch.setattr(scene.host.rendezvous, "listed", lambda: records)
    scene.unanswered()
    assert not scene.node.has_other_sites
    records[0] = Record(records[0].who, 2, Address("203.0.113.9", 40000))
    scene.unanswered()
    scene.unanswered()
    assert [each for each in scene.node.knocked if each.port == 7373] == [Address("203.0.113.9", 7373)]
    assert scene.node.has_other_sites


def test_a_new_local_address_starts_a_lookup_at_once(scene):
    scene.net.run(60)
    assert scene.host.rendezvous.next_timer(scene.net.now) > scene.net.now
    scene.node.local_hosts = ("192.168.8.2",)
    scene.unanswered()
    assert scene.host.rendezvous.next_timer(scene.net.now) <= scene.net.now


def test_nat_probing_is_loaded_only_for_a_member_outside_the_lan(scene):
    assert not scene.watch.sees_other_site()
    other = scene.add(2, OTHER)
    scene.node.direct_peers = {OTHER: Address("192.168.1.3", 7373)}
    assert not scene.watch.sees_other_site()
    scene.node.direct_peers = {OTHER: other.address}
    assert scene.watch.sees_other_site()
