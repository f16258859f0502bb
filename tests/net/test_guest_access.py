"""Guest access rules: parsing user input, and storing the rules in the ledger."""

from __future__ import annotations

import pytest

from kairos_core import GuestAccess


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("default", "nodes:53,80,443"),
        ("all", "all"),
        ("internet", "internet"),
        ("10.1.0.5/32:90-100,22,95-110/udp", "10.1.0.5:22,90-110/udp"),
        ("192.168.1.0/24", "192.168.1.0/24"),
        ("fd00::1", "fd00::1"),
        ("[fd00::/64]:22/tcp", "[fd00::/64]:22/tcp"),
    ],
)
def test_a_guest_access_rule_round_trips_through_the_ledger(written: str, stored: str) -> None:
    access = GuestAccess.parse([written])
    assert access.texts == [stored]
    assert GuestAccess.of(access.document) == access


@pytest.mark.parametrize(
    "rule", ["", "node", "nodes:", "nodes:65536", "nodes:9-1", "nodes:1/icmp", "10.0.0.1/8", "fe80::%eth0/64", 22]
)
def test_an_invalid_guest_access_rule_is_rejected_and_grants_no_access(rule: object) -> None:
    with pytest.raises(ValueError, match="rule"):
        GuestAccess.parse([rule, "all"])
    assert GuestAccess.of({"allow": [rule, "nodes:22"]}).texts == ["nodes:22"]


@pytest.mark.parametrize("allow", [None, "all", ["all"], {}, []])
def test_a_guest_has_unrestricted_access_only_if_it_has_no_allow_list(allow: object) -> None:
    assert GuestAccess.of({"allow": allow}).rules == ()
    assert not GuestAccess.of({}).is_restricted


def test_the_stored_default_of_earlier_releases_loses_the_node_ports_but_an_owner_can_allow_them():
    former = "nodes:53,80,443,30000-32767"
    assert GuestAccess.of({"allow": [former, "nodes:22"]}).texts == ["nodes:53,80,443", "nodes:22"]
    assert GuestAccess.of(GuestAccess.parse([former]).document).texts == ["nodes:53,80,443", "nodes:30000-32767"]
