"""Building the kernel's WireGuard peers from ledger entries."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address, IPv6Network, ip_network
from typing import Any

import pytest
from kairos_net_wireguard.roster import LAN_KEEPALIVE, ROUTED_KEEPALIVE, Roster, WantedPeer, make_roster

from kairos_core import Address, PeerId, PeerLink, VpnSettings
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_core.net.vpn_settings import DEFAULT_ROUTES
from kairos_sdk.overlay.pods import PodPrefixes
from kairos_sdk.overlay.topology import RosterView, RoutePolicy

ME, ONE, TWO = (PeerId(bytes([number]) * 32) for number in range(3))
ULA = IPv6Network("fd00:1:2::/64")


def key(number: int) -> bytes:
    return bytes([number + 100]) * 32


def entry(number: int, **more: Any) -> dict[str, Any]:
    return {"key": key(number), "port": 4000 + number, "hosts": [f"192.0.2.{number}"], "ipv6": True, **more}


def view(one: dict[str, Any] | None = None, two: dict[str, Any] | None = None, **more: Any) -> RosterView:
    known = RosterView(
        me=ME,
        own_key=key(0),
        pool=VpnSettings().pool,
        entries={ME: entry(0), ONE: one or entry(1), TWO: two or entry(2)},
        links=tuple(PeerLink(peer, Address(f"192.0.2.{n}", 7373), alive=True) for n, peer in ((1, ONE), (2, TWO))),
        leases={IPv4Address(f"10.1.0.{n + 1}"): peer for n, peer in enumerate((ME, ONE, TWO))},
        ula=ULA,
        networks=(ConnectedNetwork("eth0", ip_network("192.0.2.0/24")),),
        own_hosts=frozenset(["192.0.2.100"]),
    )
    return replace(known, **more)


def roster_of(view: RosterView) -> Roster:
    return make_roster(view, b"s" * 32)


def peer(view: RosterView, number: int) -> WantedPeer:
    return roster_of(view).peers[key(number)]


def texts(prefixes: Any) -> set[str]:
    return set(map(str, prefixes))


def test_a_wireguard_peer_gets_its_vpn_addresses_and_an_endpoint() -> None:
    found = peer(view(), 1)
    assert texts(found.allowed) == {"10.1.0.2/32", "fd00:1:2::a01:2/128"}
    assert found.endpoints == (Address("192.0.2.1", 4001),)
    assert found.keepalive == LAN_KEEPALIVE
    assert set(roster_of(view()).peers) == {key(1), key(2)}, "not this node itself"


def test_a_peer_behind_a_router_gets_a_shorter_keepalive_interval() -> None:
    beyond = PeerLink(ONE, Address("203.0.113.9", 7373), alive=True)
    found = peer(view(links=(beyond,)), 1)
    assert found.keepalive == ROUTED_KEEPALIVE
    assert found.endpoints == (Address("203.0.113.9", 4001), Address("192.0.2.1", 4001))
    assert peer(view(links=(replace(beyond, alive=False),)), 1).keepalive == 0


def test_local_addresses_and_addresses_inside_the_vpn_are_not_used_as_endpoints() -> None:
    hosts = ["192.0.2.100", "10.1.0.2", "127.0.0.1", "fe80::1", "fd00:1:2::a01:2", "edge.example", "192.0.2.1"]
    seen = ["198.51.100.1:5", "10.1.0.2:5"]
    found = peer(view(entry(1, hosts=hosts, seen=seen), links=()), 1)
    assert found.endpoints == (Address("192.0.2.1", 4001), Address("198.51.100.1", 5))


def test_a_node_cannot_displace_a_peer_by_copying_its_public_key() -> None:
    found = roster_of(view(two=entry(1, hosts=["192.0.2.2"]))).peers
    assert set(found) == {key(1)}
    assert {"10.1.0.2/32", "10.1.0.3/32"} <= texts(found[key(1)].allowed)


def test_a_node_with_a_malformed_ledger_entry_is_reported() -> None:
    assert roster_of(view({"key": "nonsense"})).malformed == {ONE}


def test_subnet_routes_are_accepted_according_to_the_route_policy() -> None:
    offer = entry(1, routes=["192.168.5.0/24", "192.168.6.0/24", "10.1.0.0/25", "192.0.2.0/25", "0.0.0.0/0"])
    assert roster_of(view(offer)).subnets == frozenset()
    accepting = RoutePolicy(DEFAULT_ROUTES, offered=(ip_network("192.168.6.0/24"),))
    roster = roster_of(view(offer, entry(2, routes=["192.168.5.0/24"]), policy=accepting))
    assert texts(roster.subnets) == {"192.168.5.0/24"}
    assert ip_network("192.168.5.0/24") in roster.peers[key(1)].allowed
    assert ip_network("192.168.5.0/24") not in roster.peers[key(2)].allowed, "one node carries it"
    reasons = {str(prefix): reason for (_, prefix), reason in roster.refused.items()}
    assert "advertises itself" in reasons["192.168.6.0/24"]
    assert "the VPN's own" in reasons["10.1.0.0/25"]
    assert "eth0" in reasons["192.0.2.0/25"]


def test_a_subnet_route_fails_over_from_a_dead_node_to_a_live_one() -> None:
    accepting = RoutePolicy((ip_network("192.168.0.0/16"),))
    links = (PeerLink(ONE, None, alive=False), PeerLink(TWO, None, alive=True))
    offers = [entry(number, routes=["192.168.5.0/24"]) for number in (1, 2)]
    roster = roster_of(view(*offers, policy=accepting, links=links))
    assert ip_network("192.168.5.0/24") in roster.peers[key(2)].allowed


def test_a_default_route_is_accepted_only_from_the_configured_router() -> None:
    routed = RoutePolicy(router=IPv4Address("10.1.0.2"))
    offers = [entry(number, routes=["0.0.0.0/0"]) for number in (1, 2)]
    roster = roster_of(view(*offers, policy=routed))
    assert ip_network("0.0.0.0/0") in roster.peers[key(1)].allowed
    assert ip_network("0.0.0.0/0") not in roster.peers[key(2)].allowed
    assert roster.subnets == frozenset()


@pytest.mark.parametrize(
    ("claimed", "routes"),
    [
        ("10.42.1.0/24", {"10.42.1.0/25", "10.42.1.128/25"}),
        ("10.42.0.0/24", set()),  # this node's own
        ("10.42.0.0/16", set()),
        ("10.42.1.0/25", set()),
        ("10.43.1.0/24", set()),
    ],
)
def test_a_pod_network_is_routed_only_if_kubernetes_could_have_assigned_it(claimed: str, routes: set[str]) -> None:
    ours = PodPrefixes((ip_network("10.42.0.0/24"),), (ip_network("10.42.0.0/16"),))
    roster = roster_of(view(entry(1, pods={"own": [claimed], "ranges": ["10.42.0.0/16"]}), pods=ours))
    assert texts(roster.pods) == routes
    assert (ip_network(claimed) in roster.peers[key(1)].allowed) is bool(routes)


def test_a_pod_network_claimed_by_two_nodes_gets_no_wireguard_route() -> None:
    ours = PodPrefixes((ip_network("10.42.0.0/24"),), (ip_network("10.42.0.0/16"),))
    claims = [entry(number, pods={"own": ["10.42.1.0/24"]}) for number in (1, 2)]
    assert roster_of(view(*claims, pods=ours)).pods == frozenset()
    assert roster_of(view(claims[0], pods=ours, other_clusters=frozenset([ONE]))).pods == frozenset()
    assert roster_of(view(claims[0])).pods == frozenset(), "this node has no pods itself"


def test_kubernetes_routes_decide_which_node_owns_a_disputed_pod_network() -> None:
    ours, contested = (
        PodPrefixes((ip_network("10.42.0.0/24"),), (ip_network("10.42.0.0/16"),)),
        ip_network("10.42.1.0/24"),
    )
    claims = [entry(number, pods={"own": [str(contested)]}) for number in (1, 2)]
    roster = roster_of(view(*claims, pods=ours, pod_nodes={contested[0]: IPv4Address("10.1.0.3")}))
    assert [contested in roster.peers[key(number)].allowed for number in (1, 2)] == [False, True]
