"""Health checks of the running VPN."""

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


def test_a_missing_ip_version_is_not_blamed_on_the_firewall() -> None:
    apart = {"ip_versions": frozenset({4}), "without_common_version": frozenset({KEYS["node-1"]})}
    cause = "this machine has only IPv4, and node-1 has only IPv6"
    alone = found(condition(member("node-1", "waiting", None), **apart))["VPN peers"].remedy
    relayed = found(condition(member("node-1", path="relay node-2"), member("node-2"), **apart))["VPN paths"].remedy
    for remedy in (alone, relayed):
        assert remedy.startswith(cause)
        assert "UDP" not in remedy
    both = found(condition(member("node-1", "waiting", None), member("node-2", "waiting", None), **apart))["VPN peers"]
    assert both.remedy.startswith(cause)
    assert "For the others, allow inbound UDP" in both.remedy


def test_a_healthy_vpn_gives_only_ok_findings() -> None:
    findings = found(condition(member("node-1"), member("node-2"), drops={VpnDrop.NO_ROUTE: 10_000}))
    assert {name: each.verdict for name, each in findings.items()} == {
        "VPN tunnel": Severity.OK,
        "VPN peers": Severity.OK,
    }
    assert "2 other online nodes" in findings["VPN peers"].message


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"is_up": False}, "kairos0 is down or missing"),
        ({"age": STATISTICS_OVERDUE + 1}, "has not responded for 31 s"),
        ({"ends": 2}, "has exited 2 times within a minute"),
    ],
)
def test_the_health_check_fails_for_a_down_interface_or_broken_data_plane(
    changes: dict[str, Any], message: str
) -> None:
    finding = found(condition(**changes))["VPN tunnel"]
    assert (finding.verdict, message in finding.message, bool(finding.remedy)) == (Severity.WRONG, True, True)


def test_a_data_plane_that_has_sent_no_statistics_yet_is_not_reported_as_hung() -> None:
    assert found(condition(age=None))["VPN tunnel"].verdict is Severity.OK


@pytest.mark.parametrize(
    ("states", "message"),
    [
        (["waiting"], "node-1, the only other live node, cannot be reached"),
        (["waiting", "up"], "node-1 cannot be reached through the VPN, 1 others can"),
        (["waiting", "waiting"], "no other node can be reached through the VPN; 2 are online"),
    ],
)
def test_live_nodes_that_are_unreachable_are_listed_by_name(states: list[str], message: str) -> None:
    members = [member(name, state, None) for name, state in zip(KEYS, states, strict=False)]
    finding = found(condition(*members))["VPN peers"]
    assert (finding.verdict, finding.message.startswith(message)) == (Severity.WRONG, True), finding
    assert "UDP port 51820" in finding.remedy


def test_a_new_or_dead_node_is_not_reported_as_unreachable() -> None:
    fresh = condition(member("node-1", "waiting"), awaited={KEYS["node-1"]: SESSION_GRACE - 1})
    assert found(fresh)["VPN peers"].verdict is Severity.OK
    assert found(condition(member("node-1", "idle"), awaited={}))["VPN peers"].verdict is Severity.OK


def test_the_health_check_reports_unanswered_traffic_but_not_an_idle_tunnel() -> None:
    asleep = condition(member("node-1", "idle"), member("node-2", "idle"))
    assert found(asleep)["VPN peers"] == Finding(
        "VPN peers", Severity.OK, "all 2 other online nodes are reachable through the VPN"
    )
    unheard = replace(asleep, unanswered={KEYS["node-1"]: UNANSWERED + 1, KEYS["node-2"]: UNANSWERED - 1})
    assert found(unheard)["VPN peers"].message == "node-1 cannot be reached through the VPN, 1 others can"


def test_a_single_node_reports_that_no_other_node_is_online() -> None:
    assert "no other node" in found(condition())["VPN peers"].message


def test_the_health_check_names_the_relay_of_a_relayed_peer() -> None:
    findings = found(condition(member("node-1"), member("node-2", path="relay node-1")))
    assert findings["VPN peers"].verdict is Severity.OK
    assert findings["VPN paths"].verdict is Severity.NOTE
    assert "node-2 through node-1" in findings["VPN paths"].message


@pytest.mark.parametrize("drop", list(ACTIONABLE_DROPS))
def test_the_health_check_reports_frequent_packet_drops_and_suggests_a_fix(drop: str) -> None:
    finding = found(condition(drops={drop: MANY_DROPS}))["VPN drops"]
    assert finding.verdict is Severity.NOTE
    assert f"{drop}: {MANY_DROPS} in a minute" in finding.message
    assert "{" not in finding.remedy
    assert "VPN drops" not in found(condition(drops={drop: MANY_DROPS - 1}))


def test_pod_routing_is_reported_only_when_other_nodes_have_pods() -> None:
    direct, slow = member("node-1") | {"pods": "vpn"}, member("node-2") | {"pods": "flannel"}
    assert found(condition(direct))["VPN pods"].verdict is Severity.OK
    finding = found(condition(direct, slow))["VPN pods"]
    assert (finding.verdict, "node-2" in finding.message) == (Severity.NOTE, True)
    assert "VPN pods" not in found(condition(member("node-1") | {"pods": None}))
    finding = found(condition(slow, pods_trouble="the pod range overlaps 10.42.0.0/16 of eth0"))["VPN pods"]
    assert (finding.verdict, "eth0" in finding.message) == (Severity.NOTE, True)


def test_a_pod_routing_problem_is_an_error_in_a_cluster_without_flannel() -> None:
    direct, lost = member("node-1") | {"pods": "vpn"}, member("node-2") | {"pods": "unreachable"}
    conditions = (condition(direct), condition(direct, lost), condition(direct, pods_trouble="the pod range overlaps"))
    findings = [found(replace(each, has_fallback=False))["VPN pods"] for each in conditions]
    assert [finding.verdict for finding in findings] == [Severity.OK, Severity.WRONG, Severity.WRONG]
    assert "node-2" in findings[1].message
    assert "flannel" not in repr(findings)
