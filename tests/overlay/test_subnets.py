"""Subnet routes: which are accepted, and to which peer each is routed."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import PeerId, Prefix
from kairos_core.net.vpn_settings import DEFAULT_ROUTES, MAX_ROUTES
from kairos_sdk.overlay.subnets import MAX_ACCEPTED, RouteFilter, SubnetOffer, assign_subnets

LOW, MIDDLE, HIGH = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))
ALL = RouteFilter(accepted=DEFAULT_ROUTES)
SITE = ip_network("192.168.5.0/24")


def prefixes(*texts: str) -> tuple[Prefix, ...]:
    return tuple(map(ip_network, texts))


def offer(peer: PeerId, *texts: str, is_alive: bool = True, is_router: bool = False) -> SubnetOffer:
    return SubnetOffer(peer, prefixes(*texts), is_alive, is_router)


def test_the_live_peer_with_the_lowest_id_routes_a_subnet_that_several_advertise() -> None:
    offers = [offer(peer, str(SITE), is_alive=peer != LOW) for peer in (HIGH, LOW, MIDDLE)]
    assignment = assign_subnets(offers, ALL)
    assert assignment.routes == {MIDDLE: (SITE,)}
    assert assignment.standby == {LOW: (SITE,), HIGH: (SITE,)}
    assert assignment.prefixes == {SITE}


def test_a_route_is_kept_when_all_peers_that_advertise_it_are_dead() -> None:
    assignment = assign_subnets([offer(peer, str(SITE), is_alive=False) for peer in (HIGH, LOW)], ALL)
    assert assignment.routes == {LOW: (SITE,)}


def test_only_routes_allowed_by_the_accept_routes_setting_are_accepted() -> None:
    route_filter = RouteFilter(accepted=prefixes("192.168.0.0/16", "fd11::/32"))
    assignment = assign_subnets(
        [offer(LOW, "192.168.5.0/24", "192.0.0.0/8", "172.16.0.0/12", "fd11:0:5::/48", "fd12::/48")], route_filter
    )
    assert assignment.routes == {LOW: prefixes("192.168.5.0/24", "fd11:0:5::/48")}
    assert set(assignment.refused.values()) == {"p2p.vpn.accept_routes does not allow it"}
    assert not assign_subnets([offer(LOW, str(SITE))], RouteFilter(accepted=())).routes


@pytest.mark.parametrize(
    ("route", "reason"),
    [
        ("0.0.0.0/1", "almost a default route"),
        ("8000::/1", "almost a default route"),
        ("127.0.0.0/8", "never routed"),
        ("169.254.1.0/24", "never routed"),
        ("224.0.0.0/8", "never routed"),
        ("255.255.255.255/32", "never routed"),
        ("fe80::/64", "never routed"),
        ("ff02::/16", "never routed"),
        ("::1/128", "never routed"),
        ("10.1.0.128/25", "the VPN's own addresses"),
        ("10.0.0.0/8", "the VPN's own addresses"),
        ("192.0.2.0/24", "which would cause a routing loop"),
    ],
)
def test_routes_that_overlap_the_vpn_or_a_peers_address_are_always_rejected(route: str, reason: str) -> None:
    pool = (ip_network("10.1.0.0/24"), "the VPN's own addresses")
    route_filter = replace(ALL, barred=(pool,), underlay={ip_address("192.0.2.7"): HIGH})
    assignment = assign_subnets([offer(LOW, route)], route_filter)
    assert not assignment.routes
    assert reason in assignment.refused[LOW, ip_network(route)]


def test_a_default_route_is_accepted_only_from_the_configured_router() -> None:
    offers = [offer(LOW, "0.0.0.0/0", str(SITE)), offer(MIDDLE, "0.0.0.0/0", "::/0", is_router=True)]
    assignment = assign_subnets(offers, ALL)
    assert assignment.routes == {LOW: (SITE,), MIDDLE: prefixes("0.0.0.0/0", "::/0")}
    assert assignment.prefixes == {SITE}
    assert not assignment.refused  # a default route from a non-router is not logged


def test_a_configured_router_that_advertises_no_default_route_is_reported() -> None:
    assignment = assign_subnets([offer(LOW, is_router=True)], ALL)
    assert not assignment.routes
    assert assignment.refused == {
        (LOW, DEFAULT_ROUTES[0]): "env.ROUTER points to this peer, but it does not advertise 0.0.0.0/0"
    }


def test_accepted_routes_are_limited_per_node_and_in_total() -> None:
    many = [f"10.{n >> 8}.{n & 255}.0/24" for n in range(MAX_ROUTES + 10)]
    assert len(assign_subnets([offer(LOW, *many)], ALL).routes[LOW]) == MAX_ROUTES
    crowd = [
        offer(PeerId(bytes([n]) * 32), *(f"10.{n}.{m}.0/24" for m in range(MAX_ROUTES)))
        for n in range(MAX_ACCEPTED // MAX_ROUTES + 2)
    ]
    assignment = assign_subnets(crowd, ALL)
    assert len(assignment.prefixes) == MAX_ACCEPTED
    assert set(assignment.refused.values()) == {f"{MAX_ACCEPTED} routes are already accepted, which is the limit"}


_route = st.sampled_from(prefixes("192.168.5.0/24", "192.168.0.0/16", "172.16.0.0/12", "fd11::/48", "0.0.0.0/0"))
_offer = st.builds(
    SubnetOffer,
    peer=st.sampled_from((LOW, MIDDLE, HIGH)),
    routes=st.lists(_route, max_size=4).map(tuple),
    is_alive=st.booleans(),
    is_router=st.booleans(),
)


@given(st.lists(_offer, max_size=3, unique_by=lambda offer: offer.peer), st.randoms())
def test_each_prefix_is_routed_to_one_peer_regardless_of_the_order_of_advertisements(
    offers: list[SubnetOffer], random: object
) -> None:
    assignment = assign_subnets(offers, ALL)
    carried = [prefix for routes in assignment.routes.values() for prefix in routes]
    assert len(carried) == len(set(carried))
    random.shuffle(offers)  # type: ignore[attr-defined]
    assert assign_subnets(offers, ALL) == assignment
