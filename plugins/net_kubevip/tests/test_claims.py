"""Tests which interface kube-vip's manifest names, and the findings when nodes disagree on the IP or interface."""

from __future__ import annotations

import pytest
from kairos_net_kubevip import KubeVipSettings
from kairos_net_kubevip.claims import claim_of, disagreements, named_interface

from kairos_core import Severity
from kairos_core.crypto.identity import Identity

EIP = "192.168.1.110"
HERE, THERE = (Identity(bytes([seed] * 32)).peer_id for seed in (1, 2))


@pytest.mark.parametrize(
    ("settings", "carrier", "default", "named"),
    [
        ({}, "eth0", "eth0", None),
        ({}, "eth1", "eth0", "eth1"),
        ({}, "eth0", None, "eth0"),
        ({"interface": "eth0"}, "eth0", "eth0", "eth0"),
        ({"static_pod": True}, "eth0", "eth0", "eth0"),
    ],
)
def test_the_daemonset_names_an_interface_only_if_kube_vip_cannot_detect_it(
    settings: dict[str, object], carrier: str, default: str | None, named: str | None
) -> None:
    assert named_interface(KubeVipSettings(eip=EIP, **settings), carrier, default) == named


def test_masters_may_have_different_names_for_their_default_route_interface() -> None:
    claims = {HERE: claim_of(KubeVipSettings(eip=EIP), None), THERE: claim_of(KubeVipSettings(eip=EIP), None)}
    assert list(disagreements(claims, HERE)) == []


def test_masters_that_need_different_interfaces_are_reported_with_a_fix() -> None:
    settings, pod = KubeVipSettings(eip=EIP), KubeVipSettings(eip=EIP, static_pod=True)
    [found] = disagreements({HERE: claim_of(settings, None), THERE: claim_of(settings, "eth7")}, HERE)
    assert found.verdict is Severity.NOTE
    assert f"'eth7' on node {THERE.short}" in found.message
    assert "static_pod: true" in found.remedy
    assert list(disagreements({HERE: claim_of(pod, "eth0"), THERE: claim_of(pod, "eth7")}, HERE)) == []
    assert list(disagreements({HERE: claim_of(settings, None), THERE: {"eip": EIP}}, HERE)) == []


def test_nodes_with_different_elastic_ips_are_reported() -> None:
    [found] = disagreements({HERE: {"eip": EIP}, THERE: {"eip": "x" * 999}}, HERE)
    assert (found.verdict, len(found.message) < 200) == (Severity.WRONG, True)
