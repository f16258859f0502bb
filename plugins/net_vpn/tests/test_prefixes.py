"""Which source and destination addresses are valid inside the tunnel."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

from kairos_net_vpn.host.prefixes import Inside


def packed(text: str) -> bytes:
    return ip_address(text).packed


def test_a_peer_may_send_from_its_subnets_but_not_from_other_nodes_addresses() -> None:
    inside = Inside(frozenset({packed("10.1.0.1")}), (ip_network("10.1.0.0/24"), ip_network("fd00::/64")))
    sources = inside.sources((ip_network("0.0.0.0/0"), ip_network("::/0")))
    assert sources.find(packed("192.168.5.1"))
    assert sources.find(packed("2001:db8::1"))
    for barred in ("10.1.0.7", "fd00::7", "127.0.0.1", "224.0.0.1", "169.254.1.1", "::1", "fe80::1", "ff02::1"):
        assert not sources.find(packed(barred))


def test_packets_are_accepted_only_for_local_addresses_and_advertised_subnets() -> None:
    inside = Inside(frozenset({packed("10.1.0.1")}), (ip_network("10.1.0.0/24"),), (ip_network("0.0.0.0/0"),))
    assert inside.is_ours(packed("10.1.0.1"))
    assert inside.is_ours(packed("192.168.5.1"))
    assert not inside.is_ours(packed("10.1.0.2"))
    assert not inside.is_ours(packed("127.0.0.1"))
    assert not inside.is_ours(packed("2001:db8::1"))


def test_packets_for_a_pod_network_are_accepted_only_while_this_node_owns_it() -> None:
    inside = Inside(frozenset({packed("10.1.0.1")}), (ip_network("10.1.0.0/24"),))
    inside.carry((ip_network("10.42.1.0/24"),))
    assert inside.is_ours(packed("10.42.1.7"))
    assert not inside.is_ours(packed("10.42.2.7"))
    inside.carry(())
    assert not inside.is_ours(packed("10.42.1.7"))
