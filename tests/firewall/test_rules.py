"""The doctor's findings about Kubernetes' ports. The rules themselves run in tests/system/security/test_firewall.py."""

from __future__ import annotations

from kairos_core.model import Inbound, Severity
from kairos_sdk.firewall.port_filter import CHECK_INTERVAL, check_interval
from kairos_sdk.firewall.rule_checks import examine_closed
from kairos_sdk.firewall.rules import TABLE_NAME, PortFilter

PORTS = PortFilter(interface="kairos0", inbound=Inbound(("6443/tcp", "8472/udp")))
DROP_ALL = [{"chain": {"family": "inet", "table": "filter", "name": "input", "hook": "input", "policy": "drop"}}]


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
