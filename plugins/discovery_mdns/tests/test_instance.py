import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_discovery_mdns.discovery import rounds_apart
from kairos_discovery_mdns.instance import MAX_ADDRESSES, addresses_of, instance_name, rendezvous_of

from kairos_core import Address

RENDEZVOUS = "abcdefghijklmnopqrstuvwxyz"
LINKS = {2: "eth0", 7: "wlan0"}

ips = st.ip_addresses().map(str)
scoped = st.builds(lambda ip, scope: f"{ip}%{scope}", st.ip_addresses(v=6), st.text(max_size=12))
link_local = st.builds("fe80::{:x}%{}".format, st.integers(1, 0xFFFF), st.integers(0, 10))
hosts = st.lists(st.one_of(ips, scoped, link_local, st.text(max_size=40)), max_size=40)


def test_the_network_identifier_can_be_parsed_from_an_mdns_instance_name() -> None:
    assert rendezvous_of(instance_name(RENDEZVOUS, "x7y2")) == RENDEZVOUS


def test_instance_names_are_case_insensitive() -> None:
    assert rendezvous_of(instance_name(RENDEZVOUS, "x7y2").upper()) == RENDEZVOUS


def test_parsing_an_instance_name_of_another_service_returns_none() -> None:
    assert rendezvous_of("printer-1._ipp._tcp.local.") is None
    assert rendezvous_of("_kairos._udp.local.") is None
    assert rendezvous_of("nodash._kairos._udp.local.") is None
    assert rendezvous_of("-suffix._kairos._udp.local.") is None


@settings(deadline=None)
@given(st.text(max_size=300))
def test_parsing_an_instance_name_never_raises(name: str) -> None:
    found = rendezvous_of(name)
    assert found is None or (found and "-" not in found)


def test_peer_addresses_are_ordered_ipv4_first_and_link_local_last() -> None:
    found = addresses_of(7373, ["fe80::9%2", "2001:4860::1", "192.168.1.7"], LINKS)
    assert [str(address) for address in found] == [
        "192.168.1.7:7373",
        "[2001:4860::1]:7373",
        "[fe80::9%eth0]:7373",
    ]


def test_a_link_local_address_without_a_known_interface_is_left_out() -> None:
    assert addresses_of(7373, ["fe80::9", "fe80::9%3", "fe80::9%eth0"], LINKS) == ()


def test_addresses_that_no_lan_peer_can_have_are_ignored() -> None:
    hostile = [
        "127.0.0.1",
        "::1",
        "0.0.0.0",
        "::",
        "224.0.0.251",
        "ff02::fb",
        "255.255.255.255",
        "::ffff:10.0.0.1",
    ]
    assert addresses_of(7373, hostile, LINKS) == ()


def test_a_dns_record_without_a_port_gives_no_address() -> None:
    for port in (None, 0, -1, 65536):
        assert addresses_of(port, ["192.168.1.7"], LINKS) == ()


def test_one_dns_record_gives_a_limited_number_of_addresses() -> None:
    many = [f"10.0.{n // 250}.{n % 250 + 1}" for n in range(1000)]
    assert len(addresses_of(7373, many, LINKS)) == MAX_ADDRESSES


@settings(deadline=None)
@given(st.one_of(st.none(), st.integers()), hosts)
def test_arbitrary_dns_records_give_only_usable_peer_addresses(port: int | None, hosts: list[str]) -> None:
    found = addresses_of(port, hosts, LINKS)
    assert len(found) <= MAX_ADDRESSES
    for address in found:
        assert Address.parse(str(address)) == address
        assert not address.is_loopback
        assert address.host.partition("%")[2] in ("", "eth0", "wlan0")


@pytest.mark.parametrize(("nodes", "rounds"), [(1, 1), (8, 1), (9, 2), (80, 10), (1025, 10)])
def test_a_node_announces_itself_less_often_on_a_larger_lan(nodes: int, rounds: int) -> None:
    assert rounds_apart(nodes) == rounds
