"""Tunnels in a large LAN open when a packet needs them."""

from ipaddress import ip_network

from kairos_net_vpn.members.roster import make_roster

from kairos_core import Address, PeerId, PeerLink
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_sdk.overlay.topology import RosterView


def eager_peers(me, count, remote=()):
    ids = {number: PeerId(bytes([number]) * 32) for number in range(1, count + 1)}
    hosts = {number: f"203.0.113.{number}" if number in remote else f"192.0.2.{number}" for number in ids}
    view = RosterView(
        me=ids[me],
        own_key=bytes([me]) * 32,
        own_hosts=frozenset({hosts[me]}),
        pool=ip_network("10.1.0.0/24"),
        entries={peer: {"key": bytes([number]) * 32, "port": 700, "records": 2} for number, peer in ids.items()},
        links=tuple(PeerLink(peer, Address(hosts[number], 7373), alive=True) for number, peer in ids.items()),
        leases={},
        networks=(ConnectedNetwork(prefix=ip_network("192.0.2.0/24"), interface="eth0"),),
    )
    roster = make_roster(view)
    assert len(roster.live) == count - 1
    return {key[0] for key, peer in roster.peers.items() if peer.eager}


def test_a_node_in_a_small_lan_opens_all_tunnels_in_advance():
    assert eager_peers(1, 9) == set(range(2, 10))


def test_a_node_in_a_large_lan_opens_only_a_few_tunnels_in_advance():
    assert eager_peers(2, 50) == {48, 49, 50, 1, 3, 4, 5, 6}


def test_tunnels_to_peers_outside_the_lan_are_always_opened_in_advance():
    assert eager_peers(2, 50, remote=range(20, 40)) >= set(range(20, 40))
