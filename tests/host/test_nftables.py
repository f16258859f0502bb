"""Evaluating nftables rules for a port, from JSON written here and from the real nft."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from kairos_sdk.host.nftables import Packet, Passage, passage, shutting_chain

INPUT = {"family": "inet", "table": "filter", "name": "input", "type": "filter", "hook": "input", "prio": 0}
PEERS = Packet("udp", 7373)
OPEN, SHUT, UNKNOWN = Passage.OPEN, Passage.SHUT, Passage.UNKNOWN


def rules(policy: str, *expressions: list[Any]) -> list[dict[str, Any]]:
    placed = {"family": "inet", "table": "filter", "chain": "input"}
    chain = {"chain": {**INPUT, "policy": policy}}
    return [{"metainfo": {}}, chain, *({"rule": {**placed, "expr": each}} for each in expressions)]


def match(left: dict[str, Any], right: Any, op: str = "==") -> dict[str, Any]:
    return {"match": {"op": op, "left": left, "right": right}}


def dport(right: Any, protocol: str = "udp", op: str = "==") -> dict[str, Any]:
    return match({"payload": {"protocol": protocol, "field": "dport"}}, right, op)


ACCEPT, DROP, JUMP = {"accept": None}, {"drop": None}, {"jump": {"target": "more"}}
ESTABLISHED = match({"ct": {"key": "state"}}, {"set": ["established", "related"]}, "in")
NEW = match({"ct": {"key": "state"}}, ["new"], "in")
LOOPBACK = match({"meta": {"key": "iifname"}}, "lo")
ETH0 = match({"meta": {"key": "iifname"}}, "eth0")
BOTH = match({"meta": {"key": "l4proto"}}, {"set": ["tcp", "udp"]})
FROM_LAN = match({"payload": {"protocol": "ip", "field": "saddr"}}, {"prefix": {"addr": "192.168.1.0", "len": 24}})

CASES = {
    "no chain at all": ([], OPEN),
    "open by default": (rules("accept"), OPEN),
    "shut by default": (rules("drop"), SHUT),
    "only what is known": (rules("drop", [ESTABLISHED, ACCEPT], [LOOPBACK, ACCEPT]), SHUT),
    "the port": (rules("drop", [dport(7373), ACCEPT]), OPEN),
    "another port": (rules("drop", [dport(22), ACCEPT]), SHUT),
    "another protocol": (rules("drop", [dport(7373, "tcp"), ACCEPT]), SHUT),
    "both protocols": (rules("drop", [BOTH, dport(7373, "th"), ACCEPT]), OPEN),
    "a set of ports": (rules("drop", [dport({"set": [22, 7373]}), ACCEPT]), OPEN),
    "a range of ports": (rules("drop", [dport({"range": [7000, 8000]}), {"counter": {}}, ACCEPT]), OPEN),
    "a range in a set": (rules("drop", [dport({"set": [22, {"range": [7000, 8000]}]}), ACCEPT]), OPEN),
    "all but the port": (rules("drop", [dport(7373, op="!="), ACCEPT]), SHUT),
    "a named set": (rules("drop", [dport("@ours"), ACCEPT]), UNKNOWN),
    "from the LAN": (rules("drop", [FROM_LAN, ACCEPT]), UNKNOWN),
    "from one interface": (rules("drop", [ETH0, ACCEPT]), UNKNOWN),
    "a chain to jump to": (rules("drop", [JUMP]), UNKNOWN),
    "perhaps dropped": (rules("accept", [FROM_LAN, DROP]), UNKNOWN),
    "dropped": (rules("accept", [dport(7373), DROP]), SHUT),
    "accepted before it is dropped": (rules("accept", [dport(7373), ACCEPT], [dport(7373), DROP]), OPEN),
    "what iptables wrote": (rules("drop", [{"xt": {"type": "match", "name": "comment"}}]), UNKNOWN),
    "a match of iptables": (rules("drop", [{"xt": {"type": "match", "name": "conntrack"}}, ACCEPT]), UNKNOWN),
    "new ones": (rules("drop", [NEW, dport(7373), ACCEPT]), OPEN),
    "an expression nobody knows": (rules("drop", [{"tproxy": {}}, ACCEPT]), UNKNOWN),
}


@pytest.mark.parametrize("name", CASES)
def test_each_kind_of_rule_gives_the_expected_verdict(name: str) -> None:
    ruleset, expected = CASES[name]
    assert passage(ruleset, PEERS) is expected


def test_the_strictest_nftables_chain_decides_the_verdict() -> None:
    other = {**INPUT, "table": "guard", "policy": "drop"}
    ruleset = [*rules("accept"), {"chain": other}]
    assert passage(ruleset, PEERS) is SHUT
    assert shutting_chain(ruleset, PEERS) == "inet guard input"
    assert shutting_chain(rules("accept"), PEERS) is None


def test_chains_on_hooks_other_than_input_are_ignored() -> None:
    forward = {"chain": {**INPUT, "hook": "forward", "policy": "drop"}}
    assert passage([forward], PEERS) is OPEN


# As firewalld writes it, with a zone for an interface and for a network. Source: firewalld, core/nftables.py.
ZONES = """
chain trusted { accept; }
chain public_allow { tcp dport 22 ct state { new, untracked } accept; udp dport 7373 accept; }
chain public { jump public_allow; meta l4proto { icmp, ipv6-icmp } accept; }
chain zones { ip saddr 10.42.0.0/16 goto trusted; iifname "kairos0" goto trusted; goto public; }
chain input { type filter hook input priority 10; policy accept; ct state { established, related } accept;
  ct status dnat accept; iifname lo accept; ct state invalid drop; jump zones; reject with icmpx admin-prohibited; }
"""


def listed(chains: str) -> list[dict[str, Any]]:
    """Load chains in a network namespace, and return them as nft lists them."""
    done = subprocess.run(
        ["unshare", "--net", "sh", "-c", "nft -f - && nft -j list ruleset"],
        input=f"table inet t {{\n{chains}\n}}\n", capture_output=True, text=True, check=True, timeout=20,
    )  # fmt: skip
    found: list[dict[str, Any]] = json.loads(done.stdout)["nftables"]
    return found


@pytest.mark.system
def test_nftables_jumps_that_depend_on_interface_or_source_address_are_followed() -> None:
    ruleset = listed(ZONES)
    expected = {
        Packet("udp", 7373, "eth0"): OPEN,
        Packet("tcp", 22, "eth0"): OPEN,
        Packet("tcp", 6443, "eth0", "192.168.1.7"): SHUT,
        Packet("tcp", 6443, "kairos0"): OPEN,
        Packet("tcp", 6443, "cni0", "10.42.0.1"): OPEN,
        Packet("tcp", 6443, "cni0", "10.43.0.1"): SHUT,
        Packet("tcp", 6443): UNKNOWN,
    }
    assert {packet: passage(ruleset, packet) for packet in expected} == expected
    assert shutting_chain(ruleset, Packet("tcp", 6443, "eth0", "192.168.1.7")) == "inet t input"


@pytest.mark.system
@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("ct state vmap { established : accept, invalid : drop }", SHUT),
        ("udp dport vmap { 22 : accept, 7373 : accept }", OPEN),
        ('iifname "eth*" accept', OPEN),
    ],
)
def test_rules_with_verdict_maps_or_interface_wildcards_are_evaluated_correctly(rule: str, expected: Passage) -> None:
    ruleset = listed(f"chain input {{ type filter hook input priority 0; policy drop; {rule}; }}")
    assert passage(ruleset, Packet("udp", 7373, "eth0")) is expected


@pytest.mark.system
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("policy drop; udp dport { 22, 7373 } accept", OPEN),
        ("policy drop; meta l4proto { tcp, udp } th dport 7000-8000 counter accept", OPEN),
        ("policy drop; ct state established,related accept; iifname lo accept; icmp type echo-request accept", SHUT),
        ("policy accept; udp dport 7373 reject", SHUT),
        ("policy drop; ip saddr 10.0.0.0/8 accept", UNKNOWN),
        ("policy drop; ip protocol udp udp dport 7373 limit rate 5/second accept", OPEN),
    ],
)
def test_the_output_of_the_real_nft_is_evaluated_correctly(text: str, expected: Passage) -> None:
    policy, *given = text.split("; ")
    chain = f"type filter hook input priority 0; {policy};\n" + "\n".join(given)
    assert passage(listed(f"chain input {{\n{chain}\n}}"), PEERS) is expected


@pytest.mark.parametrize(("protocols", "expected"), [(17, OPEN), ({"set": [6, 17]}, OPEN), (6, SHUT)])
def test_protocols_may_be_listed_as_numbers(protocols: Any, expected: Passage) -> None:
    ruleset = rules("drop", [match({"meta": {"key": "l4proto"}}, protocols), {"accept": None}])
    assert passage(ruleset, PEERS) is expected
