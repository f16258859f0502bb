"""The ports that a firewall must allow, the check for them, and the suggested commands."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.model import Attachment, Finding, Inbound, NodePlan, Preview, Role, Severity
from kairos_sdk.firewall.required_ports import RequiredPorts, examine_firewall, openings_of

LAN = [LanAddress("eth0", "192.168.1.7")]
INBOUND = Inbound(("6443/tcp", "2379-2380/tcp", "10250/tcp", "8472/udp"), ("10.42.0.0/16", "10.43.0.0/16"))
PEERS = ("7373/tcp", "7373/udp")


def openings(interface: str, endpoint: str | None = None) -> RequiredPorts:
    plan = NodePlan(Role.MASTER, "a", Attachment(interface, endpoint=endpoint))
    return openings_of(PEERS, [(plan, Preview("k3s", "k3s server", (), INBOUND))])


def test_kubernetes_requires_open_lan_ports_or_a_trusted_vpn_interface() -> None:
    assert openings("eth0") == RequiredPorts((*PEERS, *INBOUND.ports), networks=INBOUND.networks)
    through = RequiredPorts(PEERS, "kairos0", INBOUND.ports, INBOUND.networks)
    assert openings("kairos0") == through
    assert openings("kairos0", "192.168.1.110").ports == (*PEERS, "6443/tcp")
    assert openings_of(PEERS, ()) == RequiredPorts(PEERS)


def test_an_elastic_ip_needs_the_api_ports_open_on_the_lan() -> None:
    plan = NodePlan(Role.MASTER, "a", Attachment("kairos0", endpoint="192.168.1.110"))
    master, worker = Inbound(api=("7443/tcp", "9345/tcp")), Inbound(api=())
    previews = [(plan, Preview("k3s", "k3s", (), inbound)) for inbound in (master, master, worker)]
    assert openings_of(PEERS, previews).ports == (*PEERS, "7443/tcp", "9345/tcp")


def listed(rules: str) -> str:
    """Return a script that sets up a firewall in a network namespace."""
    return f"nft 'add table inet t; add chain inet t input {{ type filter hook input priority 0; {rules} }}'"


def examined(script: str, needed: RequiredPorts, ufw: str = "", lan: list[LanAddress] = LAN) -> Finding:
    done = subprocess.run(
        ["unshare", "--net", "sh", "-ec", f"{script}\nnft -j list ruleset"],
        capture_output=True, text=True, check=True, timeout=20,
    )  # fmt: skip
    return examine_firewall(json.loads(done.stdout)["nftables"], ufw, needed, lan)


@pytest.mark.system
@pytest.mark.parametrize("interface", ["eth0", "kairos0"])
def test_the_suggested_nft_commands_open_the_blocked_ports(interface: str) -> None:
    needed = openings(interface)
    script = listed("policy drop;")
    found = examined(script, needed)
    assert found.verdict is Severity.WRONG
    assert "'inet t input' of nftables blocks 7373/tcp" in found.message
    assert ("iifname kairos0 accept" in found.remedy) is (interface == "kairos0")
    assert ("6443" in found.remedy) is (interface == "eth0")
    assert examined(f"{script}\n{found.remedy}", needed).verdict is Severity.OK


@pytest.mark.system
def test_no_fix_is_suggested_if_no_port_is_blocked() -> None:
    found = examined(listed("policy accept;"), openings("eth0"))
    assert (found.verdict, found.remedy) == (Severity.OK, "")


def test_the_suggested_commands_match_the_installed_firewall() -> None:
    chain = {"family": "inet", "table": "firewalld", "name": "filter_INPUT", "hook": "input", "policy": "drop"}
    found = examine_firewall([{"table": {"name": "firewalld"}}, {"chain": chain}], "", openings("kairos0"), LAN)
    assert found.message.startswith("firewalld blocks 7373/tcp")
    assert found.remedy.split("; ") == [
        "firewall-cmd --permanent --add-port=7373/tcp --add-port=7373/udp",
        "firewall-cmd --permanent --zone=trusted --add-interface=kairos0",
        "firewall-cmd --permanent --zone=trusted --add-source=10.42.0.0/16 --add-source=10.43.0.0/16",
        "firewall-cmd --reload",
    ]


UFW: list[dict[str, Any]] = [
    {"chain": {"family": "ip", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}},
    {"chain": {"family": "ip", "table": "filter", "name": "ufw-before-input"}},
    {"rule": {"family": "ip", "table": "filter", "chain": "INPUT",
              "expr": [{"xt": {"type": "match", "name": "conntrack"}}, {"accept": None}]}},
]  # fmt: skip
ALLOWED = """
### tuple ### allow tcp 7373,6443,2379:2380,10250 0.0.0.0/0 any 0.0.0.0/0 in
### tuple ### allow udp 7373,8472 0.0.0.0/0 any 192.168.1.0/24 in comment=6869
### tuple ### allow any any 0.0.0.0/0 any 10.42.0.0/16 in
"""


def test_the_ufw_firewall_is_checked_by_reading_its_rules_file() -> None:
    found = examine_firewall(UFW, "### tuple ### limit tcp 22 0.0.0.0/0 any 0.0.0.0/0 in\n", openings("eth0"), LAN)
    assert found.message.startswith("ufw blocks 7373/tcp, 7373/udp, 6443/tcp")
    assert found.remedy.split("; ") == [
        "ufw allow proto tcp to any port 7373,6443,2379:2380,10250",
        "ufw allow proto udp to any port 7373,8472",
        "ufw allow from 10.42.0.0/16",
        "ufw allow from 10.43.0.0/16",
    ]
    assert examine_firewall(UFW, ALLOWED, openings("eth0"), LAN).verdict is Severity.OK
    denied = "### tuple ### deny tcp 6443 0.0.0.0/0 any 0.0.0.0/0 in\n" + ALLOWED
    assert "6443/tcp" in examine_firewall(UFW, denied, openings("eth0"), LAN).message
    inside = examine_firewall(UFW, ALLOWED, openings("kairos0"), LAN)
    assert inside.verdict is Severity.WRONG
    assert "8472/udp on kairos0" in inside.message
    trusted = ALLOWED + "### tuple ### allow any any 0.0.0.0/0 any 0.0.0.0/0 in_kairos0\n"
    assert examine_firewall(UFW, trusted, openings("kairos0"), LAN).verdict is Severity.OK


def test_the_commands_that_open_ufw_also_let_it_forward_to_pods() -> None:
    forward = {"chain": {"family": "ip", "table": "filter", "name": "FORWARD", "hook": "forward", "policy": "drop"}}
    found = examine_firewall([*UFW, forward], ALLOWED, openings("kairos0"), LAN)
    assert found.remedy.split("; ")[-3:] == [
        "ufw route allow in on kairos0",
        "ufw route allow from 10.42.0.0/16",
        "ufw route allow from 10.43.0.0/16",
    ]
    # Flannel adds rules of its own, so a policy such as Docker's alone keeps no machine from becoming a node.
    assert examine_firewall([forward], "", openings("kairos0"), LAN).verdict is Severity.OK


SERVER = [LanAddress("eth0", "192.88.99.7"), LanAddress("eth0", "3ffe:7::1")]
DROPPING = {"family": "inet", "table": "t", "name": "input", "hook": "input", "policy": "drop"}


def test_ufw_opens_the_port_of_mdns_only_for_multicast_and_a_wider_rule_is_noted() -> None:
    needed = RequiredPorts(("7373/udp", "5353/udp"))
    assert examine_firewall(UFW, "### tuple ### allow tcp 22 0.0.0.0/0 any 0.0.0.0/0 in", needed, SERVER).commands == (
        "ufw allow proto udp to any port 7373",
        "ufw allow proto udp to 224.0.0.251 port 5353",
    )
    rule = "### tuple ### allow udp {} any 0.0.0.0/0 in\n"
    narrow = rule.format("7373 0.0.0.0/0") + rule.format("5353 224.0.0.251")
    wide = rule.format("5353,7373 0.0.0.0/0")
    assert examine_firewall(UFW, narrow, needed, SERVER).verdict is Severity.OK
    assert examine_firewall(UFW, wide, needed, SERVER).code == "mdns-port-public"
    assert examine_firewall(UFW, wide, needed, LAN).verdict is Severity.OK
    assert examine_firewall([], "", needed, SERVER).verdict is Severity.OK


def test_no_command_opens_the_pods_tunnel_at_a_public_address() -> None:
    ruleset = [{"chain": DROPPING}]
    for lan in (SERVER, SERVER[1:], [*LAN, *SERVER]):
        found = examine_firewall(ruleset, "", openings("eth0"), lan)
        assert (found.verdict, found.code, found.commands) == (Severity.WRONG, "tunnel-port-public", ())
        assert found.check != "firewall", "deploy runs the remedy of that check"
        assert examine_firewall(ruleset, "", openings("kairos0"), lan).code == "firewall-blocks"
    home = [*LAN, SERVER[1]]
    assert examine_firewall(ruleset, "", openings("eth0"), home).code == "firewall-blocks"


@pytest.mark.system
def test_the_pods_tunnel_may_be_opened_for_the_nodes_only() -> None:
    script = listed("policy drop; ip saddr { 192.88.99.7, 192.88.99.8 } accept;")
    assert examined(script, openings("eth0"), lan=SERVER).code == "firewall-blocks"  # the pods' ranges are left


def without_vxlan(endpoint: str | None = None) -> RequiredPorts:
    plan = NodePlan(Role.MASTER, "a", Attachment("eth0", endpoint=endpoint))
    inbound = Inbound(("6443/tcp", "2379-2380/tcp", "10250/tcp", "51820/udp"))
    return openings_of(PEERS, [(plan, Preview("k3s", "k3s server", (), inbound))])


@pytest.mark.parametrize("lan", [SERVER, SERVER[1:], [*LAN, *SERVER]])
def test_no_command_opens_kubernetes_ports_at_a_public_address(lan: list[LanAddress]) -> None:
    found = examine_firewall([{"chain": DROPPING}], "", without_vxlan(), lan)
    assert (found.verdict, found.code, found.commands) == (Severity.WRONG, "kubernetes-ports-blocked", ())
    assert found.check != "firewall", "deploy runs the remedy of that check"
    assert "6443/tcp, 2379-2380/tcp, 10250/tcp, 51820/udp only from" in found.remedy
    assert "6443/tcp also from the computers that run kubectl" in found.remedy
    assert "7373" not in found.remedy, "a laptop's bridge may have any address"


def test_a_private_lan_and_the_api_at_an_elastic_ip_are_still_opened() -> None:
    ruleset = [{"chain": DROPPING}]
    for lan in (LAN, [*LAN, SERVER[1]]):
        assert "6443, 2379-2380, 10250" in examine_firewall(ruleset, "", without_vxlan(), lan).commands[0]
    assert "7373, 6443" in examine_firewall(ruleset, "", openings("kairos0", "192.88.99.9"), SERVER).commands[0]
    assert "6443" not in examine_firewall(ruleset, "", without_vxlan("192.88.99.9"), SERVER).remedy


@pytest.mark.system
@pytest.mark.parametrize("needed", [openings("eth0"), without_vxlan()], ids=["vxlan", "wireguard"])
def test_the_commands_for_other_ports_keep_kubernetes_ports_for_the_nodes_only(needed: RequiredPorts) -> None:
    script = listed("policy drop; ip saddr { 192.88.99.7, 192.88.99.8 } th dport != 7373 accept;")
    found = examined(script, needed, lan=SERVER)
    assert found.code == "firewall-blocks"
    assert not any(port in found.remedy for port in ("6443", "2379", "10250", "8472", "51820"))
    assert examined(f"{script}\n{found.remedy}", needed, lan=SERVER).verdict is Severity.OK
