"""What the VPN finds right and wrong with itself while it is up."""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import Any

import pytest
from kairos_net_vpn.members.checks import (
    ACTIONABLE_DROPS,
    MANY_DROPS,
    SESSION_GRACE,
    STATISTICS_OVERDUE,
    UNANSWERED,
    Condition,
    diagnose,
)
from kairos_net_vpn.records.drops import VpnDrop

from kairos_core import Finding, Severity

KEYS = {name: name.encode().ljust(32, b"-") for name in ("node-1", "node-2", "node-3")}


def member(name: str, state: str = "up", path: str | None = "direct") -> dict[str, Any]:
    return {"name": name, "key": base64.b64encode(KEYS[name]).decode(), "state": state, "path": path}


def condition(*members: dict[str, Any], **changes: Any) -> Condition:
    report = {"interface": "kairos0", "address": "10.1.0.7", "port": 51820, "members": list(members)}
    awaited = {base64.b64decode(each["key"]): SESSION_GRACE + 1 for each in members}
    return replace(Condition(report, is_up=True, age=1.0, awaited=awaited), **changes)


def found(it: Condition) -> dict[str, Finding]:
    return {finding.check: finding for finding in diagnose(it)}


def test_where_all_is_well_all_is_well() -> None:
    findings = found(condition(member("node-1"), member("node-2"), drops={VpnDrop.NO_ROUTE: 10_000}))
    assert {name: each.verdict for name, each in findings.items()} == {
        "VPN tunnel": Severity.OK,
        "VPN peers": Severity.OK,
    }
    assert "2 other nodes" in findings["VPN peers"].message


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"is_up": False}, "kairos0 is down, or gone"),
        ({"age": STATISTICS_OVERDUE + 1}, "has said nothing for 31 s"),
        ({"ends": 2}, "has ended 2 times within a minute"),
    ],
)
def test_a_tunnel_that_carries_nothing_is_wrong(changes: dict[str, Any], said: str) -> None:
    finding = found(condition(**changes))["VPN tunnel"]
    assert (finding.verdict, said in finding.message, bool(finding.remedy)) == (Severity.WRONG, True, True)


def test_a_data_plane_that_has_just_begun_is_not_silent() -> None:
    assert found(condition(age=None))["VPN tunnel"].verdict is Severity.OK


@pytest.mark.parametrize(
    ("states", "said"),
    [
        (["waiting"], "node-1, the only other node here, cannot be reached"),
        (["waiting", "up"], "node-1 cannot be reached through the VPN, 1 others can"),
        (["waiting", "waiting"], "none of the others can be reached through the VPN; 2 are here"),
    ],
)
def test_nodes_that_live_and_are_not_reached_are_named(states: list[str], said: str) -> None:
    members = [member(name, state, None) for name, state in zip(KEYS, states, strict=False)]
    finding = found(condition(*members))["VPN peers"]
    assert (finding.verdict, finding.message.startswith(said)) == (Severity.WRONG, True), finding
    assert "UDP port 51820" in finding.remedy


def test_a_node_that_has_just_come_or_that_is_gone_is_not_missed() -> None:
    fresh = condition(member("node-1", "waiting"), awaited={KEYS["node-1"]: SESSION_GRACE - 1})
    assert found(fresh)["VPN peers"].verdict is Severity.OK
    assert found(condition(member("node-1", "idle"), awaited={}))["VPN peers"].verdict is Severity.OK


def test_a_tunnel_that_sleeps_is_well_and_one_that_is_sent_to_in_vain_is_not() -> None:
    asleep = condition(member("node-1", "idle"), member("node-2", "idle"))
    assert found(asleep)["VPN peers"] == Finding("VPN peers", Severity.OK, "all 2 other nodes that live are reached")
    unheard = replace(asleep, unanswered={KEYS["node-1"]: UNANSWERED + 1, KEYS["node-2"]: UNANSWERED - 1})
    assert found(unheard)["VPN peers"].message == "node-1 cannot be reached through the VPN, 1 others can"


def test_where_no_other_node_is_none_is_reached() -> None:
    assert "no other node" in found(condition())["VPN peers"].message


def test_a_relay_is_a_note_that_names_it() -> None:
    findings = found(condition(member("node-1"), member("node-2", path="relay node-1")))
    assert findings["VPN peers"].verdict is Severity.OK
    assert findings["VPN paths"].verdict is Severity.NOTE
    assert "node-2 through node-1" in findings["VPN paths"].message


@pytest.mark.parametrize("drop", list(ACTIONABLE_DROPS))
def test_drops_that_grow_are_a_note_with_what_they_mean(drop: str) -> None:
    finding = found(condition(drops={drop: MANY_DROPS}))["VPN drops"]
    assert finding.verdict is Severity.NOTE
    assert f"{drop}: {MANY_DROPS} in a minute" in finding.message
    assert "{" not in finding.remedy
    assert "VPN drops" not in found(condition(drops={drop: MANY_DROPS - 1}))


def test_the_way_to_pods_is_told_where_there_are_some() -> None:
    direct, slow = member("node-1") | {"pods": "vpn"}, member("node-2") | {"pods": "flannel"}
    assert found(condition(direct))["VPN pods"].verdict is Severity.OK
    finding = found(condition(direct, slow))["VPN pods"]
    assert (finding.verdict, "node-2" in finding.message) == (Severity.NOTE, True)
    assert "VPN pods" not in found(condition(member("node-1") | {"pods": None}))
    finding = found(condition(slow, pods_trouble="the pod range overlaps 10.42.0.0/16 of eth0"))["VPN pods"]
    assert (finding.verdict, "eth0" in finding.message) == (Severity.NOTE, True)


def test_without_a_fallback_trouble_with_pods_is_an_error_and_flannel_is_not_mentioned() -> None:
    direct, lost = member("node-1") | {"pods": "vpn"}, member("node-2") | {"pods": "unreachable"}
    conditions = (condition(direct), condition(direct, lost), condition(direct, pods_trouble="the pod range overlaps"))
    findings = [found(replace(each, has_fallback=False))["VPN pods"] for each in conditions]
    assert [finding.verdict for finding in findings] == [Severity.OK, Severity.WRONG, Severity.WRONG]
    assert "node-2" in findings[1].message
    assert "flannel" not in repr(findings)
