"""Which nodes have no IP version in common with this machine."""

from ipaddress import ip_network

import pytest

from kairos_app.health.ip_versions import examine_seeds
from kairos_core.model import Address, Severity
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_sdk.overlay.ip_versions import ip_version_fields, keys_without_common_version
from kairos_sdk.overlay.lan import Lan


def lan(address, *versions):
    network = ConnectedNetwork("eth0", ip_network(address, strict=False))
    return Lan((address.partition("/")[0],), networks=(network,), versions=frozenset(versions))


HOME = lan("192.168.1.7/24", 4)


@pytest.mark.parametrize(
    ("own", "entry", "is_apart"),
    [
        (HOME, {"hosts": ["3ffe::1"]}, True),
        (lan("3ffe::1/64", 6), {"hosts": ["192.168.1.7"]}, True),
        (HOME, {"hosts": ["10.0.0.2", "3ffe::1"], "ip_versions": [6]}, True),
        (HOME, {"hosts": ["10.0.0.2", "3ffe::1"]}, False),
        (HOME, {"hosts": ["192.168.1.8", "3ffe::1"], "ip_versions": [6]}, False),
        (lan("192.168.1.7/24", 4, 6), {"hosts": ["3ffe::1"]}, False),
        (lan("192.168.1.7/24"), {"hosts": ["3ffe::1"]}, False),
        (HOME, {}, False),
        (HOME, {"hosts": [7, "name", {}], "ip_versions": [[6], "6"]}, False),
    ],
)
def test_a_node_is_apart_if_it_shares_neither_an_ip_version_nor_a_network(own, entry, is_apart):
    assert keys_without_common_version(own, [{"key": b"key", **entry}]) == ({b"key"} if is_apart else set())


def test_a_node_publishes_its_ip_versions_only_if_its_addresses_mislead():
    assert ip_version_fields(HOME) == {}
    assert ip_version_fields(Lan(("10.0.0.2", "3ffe::1"), versions=frozenset({6}))) == {"ip_versions": [6]}


@pytest.mark.parametrize(
    ("hosts", "is_reported"),
    [
        (["3ffe::1"], True),
        (["3ffe::1", "192.168.1.7"], True),
        (["192.168.1.7"], False),
        (["3ffe::1", "192.88.99.1"], False),
        (["3ffe::1", "edge.example"], False),
    ],
)
def test_seeds_are_reported_if_this_machine_lacks_the_ip_version_of_all_others(hosts, is_reported):
    found = list(examine_seeds(HOME, [Address(host, 7373) for host in hosts], is_bridge=True))
    assert [(each.verdict, "has no IPv6" in each.message) for each in found] == [(Severity.WRONG, True)] * is_reported
