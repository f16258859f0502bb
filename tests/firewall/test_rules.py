"""The doctor's findings about Kubernetes' ports. The rules themselves run in tests/system/security/test_firewall.py."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.model import Inbound, Severity
from kairos_sdk.firewall.port_filter import CHECK_INTERVAL, check_interval
from kairos_sdk.firewall.rules import TABLE_NAME, PortFilter, examine_closed, examine_open

PORTS = PortFilter(interface="kairos0", inbound=Inbound(("6443/tcp", "8472/udp")))
DROP_ALL = [{"chain": {"family": "inet", "table": "filter", "name": "input", "hook": "input", "policy": "drop"}}]


@pytest.mark.parametrize(
    ("host", "is_public"),
    [("1.2.3.4", True), ("2a01::1", True), ("192.168.1.7", False), ("100.64.0.7", False), ("fe80::1%eth0", False)],
)
def test_open_ports_are_reported_only_at_a_public_address(host: str, is_public: bool) -> None:
    findings = list(examine_open(PORTS, (), [LanAddress("eth0", host)]))
    assert [f"6443/tcp, 8472/udp may be open to the Internet at {host}"] * is_public == [f.message for f in findings]


def test_the_advice_for_open_ports_depends_on_the_vpn_and_on_other_firewalls() -> None:
    lan = [LanAddress("eth0", "1.2.3.4")]
    (with_vpn,), (without,) = (examine_open(ports, None, lan) for ports in (PORTS, replace(PORTS, interface="")))
    assert "p2p.vpn.firewall: true" in with_vpn.remedy
    assert "p2p.vpn.firewall" not in without.remedy
    assert not list(examine_open(PORTS, DROP_ALL, lan))


def test_the_ports_count_as_closed_only_while_the_firewall_rules_are_loaded() -> None:
    flushed = [{"table": {"family": "inet", "name": TABLE_NAME}}]
    place = {"family": "inet", "table": TABLE_NAME}
    emptied = [*flushed, {"chain": {**place, "name": "input", "hook": "input"}}, {"rule": {**place, "chain": "input"}}]
    loaded = [*emptied, {"rule": {**place, "chain": "input", "expr": [{"drop": None}]}}]
    assert "leaves 6443/tcp, 8472/udp open" in examine_closed(PORTS, emptied, has_nft=True).message
    verdicts = [examine_closed(PORTS, ruleset, has_nft=True).verdict for ruleset in (loaded, flushed, DROP_ALL, None)]
    assert verdicts == [Severity.OK, Severity.NOTE, Severity.NOTE, Severity.NOTE]


def test_the_interfaces_are_read_more_often_until_the_vpn_has_its_addresses():
    assert check_interval(PortFilter(interface="not-there", inbound=Inbound())) < CHECK_INTERVAL
    for interface in ("lo", ""):
        assert check_interval(PortFilter(interface=interface, inbound=Inbound())) == CHECK_INTERVAL
