"""Building the data plane's peers from ledger entries."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_network
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.members.roster import make_roster

from kairos_core import Address, PeerId, PeerLink
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.entries import parse_entry
from kairos_sdk.overlay.pods import PodPrefixes
from kairos_sdk.overlay.subnets import MAX_OFFERED
from kairos_sdk.overlay.topology import RosterView, RoutePolicy

ME, BOB, EVE = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))
MY_KEY, BOBS_KEY, EVES_KEY = (bytes([number]) * 32 for number in (11, 12, 13))
POOL = IPv4Network("10.1.0.0/24")


def entry(key: bytes = BOBS_KEY, **more: Any) -> dict[str, Any]:
    return {"key": key, "port": 700, "address": "10.1.0.2", "hosts": ["192.0.2.2"], **more}


def view(entries: Mapping[PeerId, Mapping[str, Any]], **more: Any) -> RosterView:
    plain = RosterView(
        me=ME,
        own_key=MY_KEY,
        own_hosts=frozenset({"192.0.2.1", "172.17.0.1"}),
        pool=POOL,
        entries={ME: entry(MY_KEY), **entries},
        links=(PeerLink(BOB, Address("192.0.2.22", 7373), alive=True),),
        leases={IPv4Address("10.1.0.1"): ME, IPv4Address("10.1.0.2"): BOB},
    )
    return replace(plain, **more)


def test_a_peers_gossip_address_is_the_first_endpoint_to_be_tried() -> None:
    (bob,) = make_roster(view({BOB: entry()})).peers.values()
    assert bob.key == BOBS_KEY
    assert bob.endpoints == ("192.0.2.22:700", "192.0.2.2:700")
    assert bob.addresses == ("10.1.0.2",)
    assert bob.eager


def test_a_peers_external_endpoints_are_tried_last() -> None:
    seen = ["203.0.113.5:4001", "203.0.113.6:4001", "203.0.113.7:4001"]
    (bob,) = make_roster(view({BOB: entry(seen=seen)})).peers.values()
    assert bob.endpoints == ("192.0.2.22:700", "192.0.2.2:700", "203.0.113.5:4001", "203.0.113.6:4001")
    for odd in (["10.1.0.2:700", "127.0.0.1:1"], ["192.0.2.1:1", "nobody:x"], "203.0.113.5:1", 5, [5], [None]):
        (bob,) = make_roster(view({BOB: entry(seen=odd)})).peers.values()
        assert bob.endpoints == ("192.0.2.22:700", "192.0.2.2:700")


def test_a_peers_endpoint_through_a_relay_server_is_tried_last() -> None:
    detour, hosts = Address("127.77.3.9", 41234), [f"198.51.100.{n}" for n in range(1, 20)]
    links = (PeerLink(BOB, Address("127.77.3.9", 40000), alive=True),)
    (bob,) = make_roster(view({BOB: entry()}, links=links, detours={BOB: detour})).peers.values()
    assert bob.endpoints == ("192.0.2.2:700", "127.77.3.9:41234")
    (bob,) = make_roster(view({BOB: entry(hosts=hosts)}, detours={BOB: detour})).peers.values()
    assert (len(bob.endpoints), bob.endpoints[-1]) == (8, "127.77.3.9:41234")
    (bob,) = make_roster(view({BOB: {"key": BOBS_KEY}}, detours={BOB: detour})).peers.values()
    assert bob.endpoints == (), "its VPN is down"


def test_a_peers_vpn_address_is_taken_only_from_its_lease() -> None:
    (bob,) = make_roster(view({BOB: entry(address="10.1.0.1")})).peers.values()
    assert bob.addresses == ("10.1.0.2",)


def test_a_peer_that_publishes_no_port_is_configured_without_endpoints() -> None:
    (bob,) = make_roster(view({BOB: {"key": BOBS_KEY}})).peers.values()
    assert bob.endpoints == ()


def test_no_handshake_is_started_with_a_peer_that_gossip_reports_dead() -> None:
    links = (PeerLink(BOB, None, alive=False),)
    (bob,) = make_roster(view({BOB: entry()}, links=links)).peers.values()
    assert not bob.eager


def test_keepalives_are_sent_only_to_peers_outside_the_lan() -> None:
    lan = (ConnectedNetwork("eth0", ip_network("192.0.2.0/24")),)
    (near,) = make_roster(view({BOB: entry()}, networks=lan)).peers.values()
    assert near.keepalive == 0
    links = (PeerLink(BOB, Address("203.0.113.5", 7373), alive=True),)
    (far,) = make_roster(view({BOB: entry()}, networks=lan, links=links)).peers.values()
    assert 0 < far.keepalive < 20, "some routers forget after so many seconds"
    (gone,) = make_roster(view({BOB: entry()}, networks=lan, links=(PeerLink(BOB, None, alive=False),))).peers.values()
    assert gone.keepalive == 0


def test_local_addresses_and_addresses_inside_the_tunnel_are_not_used_as_endpoints() -> None:
    hosts = [
        "10.1.0.2",
        "172.17.0.1",
        "127.0.0.1",
        "::1",
        "fe80::1",
        "224.0.0.1",
        "0.0.0.0",
        "a.example",
        "192.0.2.2",
    ]
    links = (PeerLink(BOB, Address("10.1.0.2", 7373), alive=True),)
    (bob,) = make_roster(view({BOB: entry(hosts=hosts[-8:])}, links=links)).peers.values()
    assert bob.endpoints == ("192.0.2.2:700",)


def test_ipv6_endpoints_are_written_with_brackets() -> None:
    (bob,) = make_roster(view({BOB: entry(hosts=["2001:db8::2"])}, links=())).peers.values()
    assert bob.endpoints == ("[2001:db8::2]:700",)


def test_at_most_eight_endpoints_are_tried_per_peer() -> None:
    hosts = [f"198.51.100.{n}" for n in range(1, 200)]
    (bob,) = make_roster(view({BOB: entry(hosts=hosts)})).peers.values()
    assert len(bob.endpoints) == 8


def test_a_node_cannot_displace_a_peer_by_copying_its_public_key() -> None:
    leases = {IPv4Address("10.1.0.2"): BOB, IPv4Address("10.1.0.3"): EVE}
    copied = {BOB: entry(), EVE: entry(BOBS_KEY, hosts=["203.0.113.3"])}
    (bob,) = make_roster(view(copied, leases=leases)).peers.values()
    assert set(bob.addresses) == {"10.1.0.2", "10.1.0.3"}
    assert {"192.0.2.22:700", "192.0.2.2:700"} < set(bob.endpoints)


def test_another_node_that_publishes_this_nodes_public_key_is_reported() -> None:
    roster = make_roster(view({BOB: entry(), EVE: entry(MY_KEY)}))
    assert roster.peers.keys() == {BOBS_KEY}
    assert roster.unusable == {EVE}


def test_a_malformed_ledger_entry_does_not_affect_other_peers() -> None:
    bad = [
        {},
        entry(b"short"),
        entry("text"),
        entry(port=0),
        entry(port=True),
        entry(port="7"),
        entry(hosts="x"),
    ]  # type: ignore[arg-type]
    for value in [*bad, entry(hosts=[7]), entry(hosts=None)]:
        roster = make_roster(view({BOB: entry(), EVE: value}))
        assert roster.unusable == {EVE}
        assert roster.peers.keys() == {BOBS_KEY}


json = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=20) | st.binary(max_size=40),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5), inner, max_size=4),
    max_leaves=8,
)


@given(st.dictionaries(st.sampled_from(["key", "port", "hosts", "address"]), json))
def test_an_arbitrary_ledger_entry_becomes_a_peer_or_is_reported_as_malformed(value: dict[str, Any]) -> None:
    roster = make_roster(view({EVE: value}))
    assert (parse_entry(value) is None) == (EVE in roster.unusable)


@given(st.lists(st.text(max_size=50), max_size=20))
def test_a_published_host_inside_the_vpn_never_becomes_an_endpoint(hosts: list[str]) -> None:
    (bob,) = make_roster(view({BOB: entry(hosts=hosts)})).peers.values()
    assert not any(endpoint.startswith("10.1.0.") for endpoint in bob.endpoints)


# -- IPv6 and subnet routes

ULA = IPv6Network("fd12:3456:789a::/64")
SITE = IPv4Network("192.168.5.0/24")
ALL = RoutePolicy(accepted=(IPv4Network("0.0.0.0/0"),))


def test_a_peer_with_ipv6_gets_the_ipv6_address_derived_from_its_lease() -> None:
    (bob,) = make_roster(view({BOB: entry(ipv6=True)}, ula=ULA)).peers.values()
    assert bob.addresses == ("10.1.0.2", "fd12:3456:789a::a01:2")


def test_a_peer_gets_only_an_ipv4_address_if_either_side_lacks_ipv6() -> None:
    for entries, ula in (({BOB: entry()}, ULA), ({BOB: entry(ipv6=True)}, None), ({BOB: entry(ipv6="yes")}, ULA)):
        (bob,) = make_roster(view(entries, ula=ula)).peers.values()
        assert bob.addresses == ("10.1.0.2",)


def test_the_live_peer_with_the_lowest_id_routes_a_shared_subnet() -> None:
    entries = {BOB: entry(routes=[str(SITE)]), EVE: entry(EVES_KEY, routes=[str(SITE)])}
    roster = make_roster(view(entries, policy=ALL))
    assert (roster.peers[BOBS_KEY].routes, roster.peers[EVES_KEY].standby) == ((str(SITE),), (str(SITE),))
    dead = (PeerLink(BOB, None, alive=False),)
    roster = make_roster(view(entries, policy=ALL, links=dead))
    assert (roster.peers[EVES_KEY].routes, roster.peers[BOBS_KEY].standby) == ((str(SITE),), (str(SITE),))


def test_a_route_that_overlaps_an_address_or_network_in_use_is_rejected() -> None:
    connected = ConnectedNetwork("eth1", IPv4Network("172.16.0.0/16"))
    entries = {BOB: entry(routes=["192.0.2.0/24", "172.16.5.0/24", str(SITE), "192.168.6.0/24"])}
    policy = replace(ALL, offered=(SITE,))
    roster = make_roster(view(entries, policy=policy, networks=(connected,)))
    assert roster.peers[BOBS_KEY].routes == ("192.168.6.0/24",)
    reasons = " ".join(roster.subnets.refused.values())
    for expected in ("routing loop", "(eth1)", "which this node advertises itself"):
        assert expected in reasons


def test_an_installed_subnet_route_is_kept_even_if_gossip_traffic_uses_it() -> None:
    entries = {BOB: entry(routes=[str(SITE)])}
    links = (PeerLink(BOB, Address("192.168.5.2", 7373), alive=True),)
    roster = make_roster(view(entries, policy=ALL, links=links))
    assert not roster.subnets.routes
    roster = make_roster(view(entries, policy=ALL, links=links, routed=frozenset({SITE})))
    assert roster.subnets.routes == {BOB: (SITE,)}
    assert roster.peers[BOBS_KEY].endpoints == ("192.0.2.2:700",)  # not the address inside the routed subnet


def test_an_address_inside_a_routed_subnet_is_not_used_as_an_endpoint() -> None:
    """A node that advertises 192.168.5.0/24 has an address in that subnet, and publishes it."""
    (bob,) = make_roster(view({BOB: entry(hosts=["192.168.5.2"], routes=[str(SITE)])}, policy=ALL)).peers.values()
    assert (bob.routes, bob.endpoints) == ((str(SITE),), ("192.0.2.22:700",))


def test_only_the_configured_router_node_gets_the_default_route() -> None:
    policy = RoutePolicy(router=IPv4Address("10.1.0.2"))
    roster = make_roster(
        view({BOB: entry(routes=["0.0.0.0/0"]), EVE: entry(EVES_KEY, routes=["0.0.0.0/0"])}, policy=policy)
    )
    assert roster.peers[BOBS_KEY].routes == ("0.0.0.0/0",)
    assert roster.peers[EVES_KEY].routes == ()
    assert not roster.subnets.prefixes


def test_an_invalid_advertised_route_is_skipped() -> None:
    value = entry(routes=["192.168.5.1/24", "nonsense", str(SITE), "10.0.0.0/33", *["192.168.7.0/24"] * 100])
    parsed = parse_entry(value)
    assert parsed is not None
    assert len(parsed.routes) == MAX_ROUTES
    roster = make_roster(view({BOB: value}, policy=ALL))
    assert roster.subnets.prefixes == {SITE, IPv4Network("192.168.7.0/24")}
    assert parse_entry(entry(routes="192.168.5.0/24")) is None
    assert parse_entry(entry(routes=[1])) is None


def test_the_route_limit_is_divided_equally_among_the_advertising_nodes() -> None:
    crowd = [PeerId(number.to_bytes(32)) for number in range(100, 300)]
    entries = {
        peer: entry(peer.public_key, routes=[f"10.{place}.{number}.0/24" for number in range(MAX_ROUTES)])
        for place, peer in enumerate(crowd)
    }
    subnets = make_roster(view(entries, policy=replace(ALL, accepted=(IPv4Network("10.199.0.0/16"),)))).subnets
    assert len(subnets.refused) + len(subnets.prefixes) <= MAX_OFFERED
    assert {peer: len(routes) for peer, routes in subnets.routes.items()} == {crowd[199]: MAX_OFFERED // 200}


OUR_PODS = PodPrefixes((ip_network("10.42.0.0/24"),), (ip_network("10.42.0.0/16"),))
BOBS_PODS = {"pods": {"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]}}


def test_pod_networks_are_routed_automatically_only_if_this_node_runs_kubernetes() -> None:
    (bob,) = make_roster(view({BOB: entry(**BOBS_PODS)}, pods=OUR_PODS)).peers.values()
    assert (bob.pods, bob.routes, bob.standby) == (("10.42.1.0/24",), (), ())
    (bob,) = make_roster(view({BOB: entry(**BOBS_PODS)})).peers.values()
    assert (bob.pods, bob.standby) == ((), ())


def test_pod_networks_of_another_cluster_are_not_routed() -> None:
    roster = make_roster(view({BOB: entry(**BOBS_PODS)}, pods=OUR_PODS, other_clusters=frozenset({BOB})))
    assert not roster.pods.prefixes


def test_flannels_tables_decide_which_node_owns_a_pod_network() -> None:
    first, bobs, eves = IPv4Address("10.42.1.0"), IPv4Address("10.1.0.2"), IPv4Address("10.1.0.3")
    for node, routed in ((bobs, ("10.42.1.0/24",)), (eves, ())):
        (bob,) = make_roster(view({BOB: entry(**BOBS_PODS)}, pods=OUR_PODS, pod_nodes={first: node})).peers.values()
        assert bob.pods == routed
        assert bool(bob.standby) is not bool(routed)


def test_an_address_inside_a_pod_network_is_not_used_as_an_endpoint() -> None:
    said = entry(hosts=["10.42.1.1", "192.0.2.2"], **BOBS_PODS)
    (bob,) = make_roster(view({BOB: said}, pods=OUR_PODS)).peers.values()
    assert bob.endpoints == ("192.0.2.22:700", "192.0.2.2:700")


def test_a_malformed_pods_field_invalidates_a_nodes_ledger_entry() -> None:
    assert parse_entry(entry(pods=[])) is None
    assert parse_entry(entry(pods={"own": "10.42.1.0/24"})) is None
    found = parse_entry(entry(pods={"own": ["nonsense"], "later": 1}))
    assert found is not None
    assert found.pods == PodPrefixes()
