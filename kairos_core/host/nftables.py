"""Evaluates whether this machine's nftables rules accept an incoming packet. Only `find_nft` and `read_ruleset` do I/O.

Only simple matches are evaluated. If the result depends on others (marks, named sets, iptables matches), it is
`UNKNOWN`. Source of the JSON format: libnftables-json(5).
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_address, ip_network
from typing import Any

NFT_TIMEOUT = 5.0
"""Timeout in seconds for running nft."""

_DEPTH = 16
"""Maximum depth of jumps between chains, the same as the kernel's NFT_JUMP_STACK_SIZE."""

Chain = tuple[str, str, str]
"""Family, table and name."""

_ACCEPTED, _REFUSED, _CONTINUE = "accept", "drop", "continue"


@dataclass(frozen=True, slots=True)
class Packet:
    """The first packet of a connection to a port of this machine. An empty interface or source means unknown."""

    protocol: str
    port: int
    interface: str = ""
    source: str = ""


class Passage(Enum):
    """Whether the firewall accepts a packet to a port of this machine."""

    OPEN = "open"
    UNKNOWN = "unknown"
    SHUT = "shut"


def find_nft() -> str | None:
    """Return the path of nft, which is in sbin and so not on every PATH; None if it is not installed."""
    return shutil.which("nft") or shutil.which("nft", path="/usr/sbin:/sbin")


def read_ruleset() -> Sequence[Mapping[str, Any]] | None:
    """Return the nftables ruleset, or None if it cannot be read (nft is missing, or no permission)."""
    try:
        done = subprocess.run(
            [find_nft() or "nft", "-j", "list", "ruleset"],
            capture_output=True,
            text=True,
            check=True,
            timeout=NFT_TIMEOUT,
        )
        return list(json.loads(done.stdout)["nftables"])
    except (OSError, subprocess.SubprocessError, ValueError, KeyError):
        return None


def passage(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> Passage:
    """Return whether the ruleset accepts a packet. The strictest input chain decides."""
    rules = _rules(ruleset)
    found = [_evaluate(rules, chain, packet) for chain in _inputs(ruleset)]
    for each in (Passage.SHUT, Passage.UNKNOWN):
        if each in found:
            return each
    return Passage.OPEN


def shutting_chain(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> str | None:
    """Return the name of a chain that blocks a packet ("inet filter input"), or None."""
    rules = _rules(ruleset)
    for chain in _inputs(ruleset):
        if _evaluate(rules, chain, packet) is Passage.SHUT:
            return " ".join(_key(chain, "name"))
    return None


def _inputs(ruleset: Sequence[Mapping[str, Any]]) -> Iterator[Mapping[str, Any]]:
    for entry in ruleset:
        chain = entry.get("chain", {})
        if chain.get("hook") == "input" and chain.get("family") in ("ip", "inet"):
            yield chain


def _rules(ruleset: Sequence[Mapping[str, Any]]) -> Mapping[Chain, Sequence[Any]]:
    """Return the nftables rules of each chain in order, each rule as a list of expressions."""
    rules: dict[Chain, list[Any]] = {_key(entry["chain"], "name"): [] for entry in ruleset if "chain" in entry}
    for entry in ruleset:
        if "rule" in entry:
            rules.setdefault(_key(entry["rule"], "chain"), []).append(entry["rule"].get("expr", []))
    return rules


def _key(entry: Mapping[str, Any], name: str) -> Chain:
    return str(entry.get("family")), str(entry.get("table")), str(entry.get(name))


def _evaluate(rules: Mapping[Chain, Sequence[Any]], chain: Mapping[str, Any], packet: Packet) -> Passage:
    """Simulate how an nftables base chain handles a packet, considering every verdict that the packet may get."""
    verdicts = _verdicts(rules, _key(chain, "name"), packet, _DEPTH)
    if _CONTINUE in verdicts:
        verdicts = verdicts - {_CONTINUE} | {_ACCEPTED if chain.get("policy", "accept") == "accept" else _REFUSED}
    return Passage.UNKNOWN if len(verdicts) > 1 else Passage.OPEN if verdicts == {_ACCEPTED} else Passage.SHUT


def _verdicts(rules: Mapping[Chain, Sequence[Any]], chain: Chain, packet: Packet, depth: int) -> frozenset[str]:
    """Return the possible verdicts of a chain on a packet: accept, drop, or continue in the calling chain."""
    if chain not in rules or not depth:
        return frozenset((_ACCEPTED, _REFUSED, _CONTINUE))
    found: frozenset[str] = frozenset()
    for expressions in rules[chain]:
        applies, verdict, target = _parse_rule(expressions, packet)
        if applies is False or verdict is None:
            continue
        if verdict in ("jump", "goto"):
            verdicts = _verdicts(rules, (*chain[:2], target), packet, depth - 1)
        else:
            verdicts = _VERDICTS.get(verdict, frozenset((_ACCEPTED, _REFUSED, _CONTINUE)))
        leaves = verdict in ("goto", "return") or _CONTINUE not in verdicts
        found |= verdicts if verdict in ("goto", "return") else verdicts - {_CONTINUE}
        if applies and leaves:
            return found
    return found | {_CONTINUE}


_VERDICTS = {
    "accept": frozenset((_ACCEPTED,)),
    "drop": frozenset((_REFUSED,)),
    "reject": frozenset((_REFUSED,)),
    "return": frozenset((_CONTINUE,)),
}


def _parse_rule(expressions: Sequence[Any], packet: Packet) -> tuple[bool | None, str | None, str]:
    """Evaluate one rule on a packet. Return whether it matches (None if unknown), its verdict, and its jump target."""
    applies: bool | None = True
    verdict, target = None, ""
    for expression in expressions:
        kind, body = next(iter(expression.items())) if isinstance(expression, dict) and expression else ("", {})
        if kind in (*_VERDICTS, "jump", "goto", "queue"):
            verdict, target = kind, str((body or {}).get("target")) if kind in ("jump", "goto") else ""
        elif kind in ("match", "vmap"):
            matched = _matches(body, packet) if kind == "match" else _is_mapped(body, packet)
            verdict = kind if kind == "vmap" else verdict  # the verdict of the map is not looked up
            if matched is False:
                return False, None, ""
            applies = None if matched is None else applies
        elif kind == "xt":  # a match or a target of iptables, without details
            applies, verdict = None, verdict or kind
        elif kind not in ("counter", "comment", "log", "limit"):
            applies = None
    return applies, verdict, target


def _is_mapped(vmap: Mapping[str, Any], packet: Packet) -> bool | None:
    """Return False if an nftables verdict map has no entry for the packet, and None if it may have one."""
    pairs = vmap["data"].get("set", ()) if isinstance(vmap.get("data"), dict) else [("@map", None)]
    answers = [_matches({"op": "==", "left": vmap.get("key"), "right": key}, packet) for key, _ in pairs]
    return False if all(answer is False for answer in answers) else None


def _matches(match: Mapping[str, Any], packet: Packet) -> bool | None:
    left, right, is_equal = match.get("left"), match.get("right"), match.get("op") in ("==", "in")
    found: bool | None = None
    if isinstance(left, dict) and "payload" in left:
        payload = left["payload"]
        if payload.get("field") == "dport":
            if payload.get("protocol") not in (packet.protocol, "th"):
                return False
            found = _contains(right, packet.port)
        elif payload.get("field") in ("protocol", "nexthdr"):
            found = _contains(right, packet.protocol)
        elif payload.get("field") == "saddr":
            found = _contains(right, packet.source) if packet.source else None
        elif payload.get("protocol") in ("icmp", "icmpv6"):
            return False
    elif isinstance(left, dict) and left.get("meta", {}).get("key") == "l4proto":
        found = _contains(right, packet.protocol)
    elif isinstance(left, dict) and left.get("meta", {}).get("key") in ("iif", "iifname"):
        found = _contains(right, packet.interface) if packet.interface else False if right == "lo" else None
    elif isinstance(left, dict) and left.get("ct", {}).get("key") in ("state", "status"):
        # The connection is new and has no status yet, because no NAT has been applied.
        found = _contains(right, "new")
    return found if is_equal or found is None else not found


def _contains(right: Any, value: int | str) -> bool | None:
    """Return whether the right side of a match (a value, set or range) contains a value, or None if unknown."""
    if isinstance(right, list):
        right = {"set": right}
    if isinstance(right, dict) and "set" in right:
        answers = [_contains(each, value) for each in right["set"]]
        return True if True in answers else None if None in answers else False
    if isinstance(right, dict) and "range" in right and isinstance(value, int):
        low, high = right["range"]
        return isinstance(low, int) and isinstance(high, int) and low <= value <= high
    if isinstance(right, dict) and "prefix" in right and isinstance(value, str):
        prefix = right["prefix"]
        return ip_address(value) in ip_network(f"{prefix.get('addr')}/{prefix.get('len')}", strict=False)
    if isinstance(right, str) and right.startswith("@"):
        return None
    if isinstance(right, str) and right.endswith("*"):  # an interface name pattern
        return str(value).startswith(right[:-1])
    return right == value if isinstance(right, int | str) else None
