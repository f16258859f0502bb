"""The names that masters publish for Ingresses, and the DNS server for all other names."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_names.applications import application_records
from kairos_names.upstream import find_upstream
from kairos_names.zone import make_zone

from kairos_core import Address, ClusterInfo, Member, PeerId
from kairos_testing.jobs import FakeJobHost

MASTER = Member(PeerId(b"m" * 32), "master", "kairos", "10.1.0.1", alive=True)
WORKER = Member(PeerId(b"w" * 32), "worker", "kairos", "10.1.0.2", alive=True)
ENTRY = {"addresses": [["10.1.0.1", "10.1.0.2"]], "hosts": [["shop.kairos", 0, "default/shop:80", True]]}
JSON = st.recursive(
    st.none() | st.integers(-1, 2) | st.sampled_from(["a.kairos", "10.1.0.1", "\n"]), st.lists, max_leaves=6
)


def host_with(entries):
    host = FakeJobHost(None)
    host.others, host.topics = [MASTER, WORKER], {"apps": entries}
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({MASTER.peer}))
    return host


def test_a_name_leaves_a_dead_node_even_if_that_is_the_only_master():
    host = host_with({MASTER.peer: ENTRY})
    assert application_records(host) == {"shop": ["10.1.0.1", "10.1.0.2"]}
    host.others = [replace(MASTER, alive=False), WORKER]
    assert application_records(host) == {"shop": ["10.1.0.2"]}


def test_a_worker_cannot_publish_a_name():
    assert application_records(host_with({WORKER.peer: ENTRY})) == {}


@settings(max_examples=30, derandomize=True, deadline=None)
@given(JSON, JSON)
def test_a_malformed_entry_adds_only_valid_lines(addresses, hosts):
    records = application_records(host_with({MASTER.peer: {"addresses": addresses, "hosts": hosts}}))
    assert set(make_zone([], {}, "", applications=records).host_lines()) <= {"10.1.0.1 a.kairos"}


def test_an_application_yields_to_machines_and_signed_records_but_not_to_other_records():
    applications = {name: ["10.1.0.7"] for name in ("worker", "db", "shop", "*.wiki")}
    records = {name: ["10.1.0.8"] for name in ("shop", "en.wiki")}
    zone = make_zone([WORKER], records, "kairos", signed={"db": ["10.1.0.9"]}, applications=applications)
    found = [zone.find(name)[0] for name in ("worker", "db", "shop", "en.wiki")]
    assert found == ["10.1.0.2", "10.1.0.9", "10.1.0.7", "10.1.0.7"]
    assert zone.applications == {"shop", "*.wiki"}


@pytest.mark.parametrize(("configured", "expected"), [(None, "192.0.2.1"), ("192.0.2.2",) * 2, ("0.0.0.0", None)])
def test_the_upstream_server_is_the_machines_own_by_default(tmp_path, configured, expected):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/resolv.conf").write_text("# nameserver 192.0.2.9\nnameserver 10.1.0.1\nnameserver 192.0.2.1\n")
    found = find_upstream(configured and IPv4Address(configured), tmp_path, {"10.1.0.1"})
    assert found == (expected and Address(expected, 53))


def test_the_members_are_read_once_for_all_groups_of_addresses():
    rows = [[f"app-{number}.kairos", number] for number in range(50)]
    host = host_with({MASTER.peer: {"addresses": [[f"10.2.0.{number}"] for number in range(50)], "hosts": rows}})
    calls = []
    host.is_online = lambda _: True
    host.cluster_members = lambda: calls.append(1) or [MASTER, WORKER]
    assert len(application_records(host)) == 50
    assert len(calls) == 1
