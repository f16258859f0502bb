"""Tests of the DNS zone: how name conflicts are resolved, and how untrusted text is validated."""

from __future__ import annotations

import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from kairos_names.masters import add_masters
from kairos_names.zone import MAX_RECORDS, make_zone

from kairos_core import Member, PeerId


def member(number: int, name: str, cluster: str = "home", *, alive: bool = True) -> Member:
    return Member(PeerId(number.to_bytes(32)), name, cluster, f"10.1.{number >> 8}.{number & 255}", alive=alive)


def test_a_machine_name_with_dots_still_gets_the_kairos_suffix() -> None:
    assert make_zone([member(1, "Bank.example.com")], {}, "home").host_lines() == ["10.1.0.1 bank.example.com.kairos"]


def test_two_machines_with_the_same_name_are_reachable_only_by_id() -> None:
    duplicates = [member(1, "pi"), member(2, "PI")]
    zone = make_zone(duplicates, {}, "home")
    assert zone.names == {each.peer.short.lower(): (each.address,) for each in duplicates}
    assert "'pi' is the name of 2 machines" in zone.faults[0]


@pytest.mark.parametrize("rival", [member(1, "pi", "shop"), member(1, "pi", alive=False)], ids=["foreign", "dead"])
def test_a_duplicate_dns_name_resolves_to_the_live_machine_in_this_cluster(rival: Member) -> None:
    assert make_zone([rival, member(2, "pi")], {}, "home").find("pi") == ("10.1.0.2",)


def test_a_lookup_prefers_machine_names_and_then_the_closest_wildcard() -> None:
    zone = make_zone([member(1, "a")], {"a": ["10.0.0.1"], "*.a": ["10.0.0.2"], "*.b.a": ["10.0.0.3"]}, "home")
    assert [zone.find(name) for name in ("a", "b.a", "y.x.b.a", "b")] == [
        ("10.1.0.1",),
        ("10.0.0.2",),
        ("10.0.0.3",),
        (),
    ]
    assert zone.host_lines() == ["10.1.0.1 a.kairos"]


def test_ten_thousand_dns_records_do_not_displace_any_machine_name() -> None:
    zone = make_zone([member(n, f"node-{n}") for n in range(300)], {f"a{n}": ["::1"] for n in range(10_000)}, "home")
    assert len(zone.names) == 300 + MAX_RECORDS
    assert zone.faults == ["only the first 1000 of 10000 records are used"]


@settings(derandomize=True, max_examples=60, deadline=None)
@given(st.text("aZ1.-* \n\x1b#}ä", max_size=5), st.none() | st.lists(st.just("10.0.0.1") | st.text() | st.integers()))
@example("a\n", ["10.0.0.1"])
@example("a", ["fe80::1%x\n10.0.0.6 bank.example"])
def test_hosts_lines_contain_only_valid_addresses_and_host_names(name: str, addresses: object) -> None:
    zone = make_zone([member(1, name)], {f"r{name}": addresses}, "home")
    assert all(re.fullmatch(r"[0-9a-f.:]+ [a-z0-9.-]+\.kairos", line) for line in zone.host_lines())
    assert all(fault.isprintable() for fault in zone.faults)


def test_a_signed_dns_record_overrides_machine_names_and_unsigned_records() -> None:
    signed = {"db": ["10.1.0.50"], "*.apps": ["10.1.0.7"]}
    records = {name: ["192.0.2.66"] for name in ("db", "*.apps", "shop.apps", "*.eu.apps", "free")}
    zone = make_zone([member(1, "db"), member(2, "web.apps")], records, "home", signed=signed)
    assert zone.names == {"db": ("10.1.0.50",), "*.apps": ("10.1.0.7",), "free": ("192.0.2.66",)}
    assert "'shop.apps' is ignored: a signed record covers this name" in zone.faults


def test_the_masters_take_their_name_from_an_ingress_but_not_from_a_record() -> None:
    zone = make_zone([], {}, "home", applications={"masters": ["10.1.0.9"]})
    assert add_masters(zone, ("10.1.0.1", "10.1.0.2"))
    assert zone.find("masters") == ("10.1.0.1", "10.1.0.2")
    zone = make_zone([], {"masters": ["10.1.0.9"]}, "home")
    assert not add_masters(zone, ("10.1.0.1",))
    assert zone.find("masters") == ("10.1.0.9",)
