"""Tests of reading other clusters' shared Services from the ledger, including malformed entries."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from kairos_shares.catalogue import MAX_CLUSTERS, MAX_ENDPOINTS, MAX_SERVICES, Share, read_shares

from kairos_core import Member, PeerId, Role

POOL = IPv4Network("10.1.0.0/16")
PORT = ["", "TCP", 5432, 30000]


def node(number: int, **changes) -> Member:
    usual = Member(PeerId(number.to_bytes(32)), "n", "home", str(POOL[number]), Role.MASTER, is_in_vpn=True)
    return replace(usual, **changes)


def read(services: object, *members: Member) -> list[Share]:
    return read_shares({each.peer: {"services": services} for each in members}, members, "shop", POOL)


def test_a_shared_service_points_only_to_live_vpn_addresses_of_its_cluster():
    unfit = [{"address": "192.0.2.1"}, {"address": "::1"}, {"address": None}, {"is_in_vpn": False}, {"alive": False}]
    unfit += [{"role": Role.NONE}, {"role": None}, {"cluster": "shop"}]
    others = [node(number, **changes) for number, changes in enumerate(unfit, 3)]
    shares = read({"db": [PORT]}, node(1), node(2, role=Role.WORKER), *others)
    assert shares == [Share("home", "db", (tuple(PORT),), ("10.1.0.1", "10.1.0.2"))]


@pytest.mark.parametrize("name", ["", "a.b", "a/b", "A", "a\n", "\x1b[2J", "a" * 64])
def test_a_name_that_is_not_a_dns_label_is_ignored(name):
    assert read({name: [PORT]}, node(1)) == read({"db": [PORT]}, node(1, cluster=name)) == []


@pytest.mark.parametrize("cluster", ["kube-system", "default", "svc", "shop"])
def test_no_service_is_imported_from_this_cluster_or_one_with_a_reserved_name(cluster):
    assert read({"db": [PORT]}, node(1, cluster=cluster)) == []


@pytest.mark.parametrize(
    "ports", [[], [PORT, PORT], [PORT, ["b", "TCP", 1, 1]], [["", "TCP", True, 1]], [["", "TCP", 1, 65536]], [PORT[:3]]]
)
def test_a_service_with_invalid_ports_does_not_hide_other_services(ports):
    assert [share.name for share in read({"bad": ports, "db": [PORT]}, node(1))] == ["db"]


_VALUES = st.recursive(
    st.none() | st.integers() | st.text(max_size=3) | st.sampled_from([*PORT, PORT]),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.sampled_from(["a", b"a", 1]), inner),
    max_leaves=8,
)


@seed(1)
@given(_VALUES)
def test_a_malformed_ledger_entry_does_not_hide_valid_shared_services(value):
    assert all(share.ports for share in read(value, node(1)))
    assert read({"odd": value, "db": [PORT]}, node(1))[-1].name == "db"


def test_the_numbers_of_imported_clusters_services_and_endpoints_are_limited():
    many = {f"s{number}": [PORT] for number in range(500)}
    assert len(read(many, *(node(n, cluster=f"c{n}") for n in range(300)))) == MAX_CLUSTERS * MAX_SERVICES
    assert len(read(many, *map(node, range(300)))[0].addresses) == MAX_ENDPOINTS
