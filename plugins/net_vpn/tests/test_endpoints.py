"""Socket addresses as text."""

import socket
from ipaddress import IPv4Network, IPv6Network

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.host.prefixes import Inside
from kairos_net_vpn.peers.endpoints import Endpoints

BOTH, ONLY_4 = Endpoints(socket.AF_INET6), Endpoints(socket.AF_INET)


@pytest.mark.parametrize("text", ["192.0.2.1:7373", "[2001:db8::1]:7373"])
def test_an_endpoint_round_trips_through_its_text_form(text: str) -> None:
    endpoint = BOTH.parse(text)
    assert endpoint is not None
    assert BOTH.format(endpoint) == text


def test_a_special_loopback_prefix_marks_an_endpoint_as_relayed() -> None:
    for endpoints in (BOTH, ONLY_4):
        assert endpoints.is_detour(endpoints.parse("127.77.3.9:41234") or ())
        assert not endpoints.is_detour(endpoints.parse("127.0.0.1:41234") or ())


def test_an_ipv6_zone_is_parsed_as_an_interface_index() -> None:
    assert BOTH.parse("[fe80::1%lo]:7") == ("fe80::1", 7, 0, socket.if_nametoindex("lo"))


@pytest.mark.parametrize("text", ["", "192.0.2.1", "host:7", "192.0.2.1:0", "192.0.2.1:65536", "[fe80::1%none]:7"])
def test_an_invalid_endpoint_is_parsed_as_none(text: str) -> None:
    assert BOTH.parse(text) is None


def test_only_ipv4_endpoints_are_usable_on_a_kernel_without_ipv6() -> None:
    assert ONLY_4.parse_all(("[2001:db8::1]:7", "192.0.2.1:7")) == (("192.0.2.1", 7),)


def test_no_peer_has_more_than_eight_endpoints() -> None:
    assert len(BOTH.parse_all(tuple(f"192.0.2.{n}:7" for n in range(1, 100)))) == 8


@given(st.text(max_size=60))
def test_parsing_arbitrary_text_as_an_endpoint_never_raises(text: str) -> None:
    endpoint = BOTH.parse(text)
    assert endpoint is None or BOTH.parse(BOTH.format(endpoint)) is not None


def test_the_binary_ip_address_is_extracted_from_every_endpoint_form() -> None:
    assert BOTH.address_of(("::ffff:10.1.0.7", 7, 0, 0)) == ONLY_4.address_of(("10.1.0.7", 7)) == bytes([10, 1, 0, 7])
    assert BOTH.address_of(("fe80::1%eth0", 7, 0, 2)) == bytes.fromhex("fe80" + "00" * 13 + "01")


def test_endpoints_in_the_vpn_subnet_are_recognized_in_all_address_forms() -> None:
    inside = Inside(frozenset(), (IPv4Network("10.1.0.0/24"), IPv6Network("fd00::/64")))
    held = [("fd00::7", 7, 0, 0), ("::ffff:10.1.0.7", 7, 0, 0), ("10.1.0.7", 7)]
    assert all(inside.holds(BOTH.address_of(endpoint)) for endpoint in held)
    others = [("::ffff:10.1.1.7", 7, 0, 0), ("2001:db8::1", 7, 0, 0), ("fe80::1%eth0", 7, 0, 2)]
    assert not any(inside.holds(BOTH.address_of(endpoint)) for endpoint in others)
