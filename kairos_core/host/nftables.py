"""Says whether this machine's nftables rules let a packet in, as far as they tell. Only `find_nft` and
`read_ruleset` look at the machine.

Source of the JSON: libnftables-json(5). Only plain matches are evaluated. A rule with others (marks, named sets,
matches of iptables) may apply or not; where that makes a difference, the answer is `UNKNOWN`.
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
"""Seconds for nft to answer."""

_DEPTH = 16
"""Jumps from chain to chain that are followed: as many as the kernel takes. Source: NFT_JUMP_STACK_SIZE."""

Chain = tuple[str, str, str]
"""Family, table and name."""

_ACCEPTED, _REFUSED, _GOES_ON = "accept", "drop", "continue"


@dataclass(frozen=True, slots=True)
class Packet:
    """The first packet of a connection to a port of this machine; "" stands for an unknown interface or source."""

    protocol: str
    port: int
    interface: str = ""
    source: str = ""


class Passage(Enum):
    """The fate of a packet to a port of this machine."""

    OPEN = "open"
    UNKNOWN = "unknown"
    SHUT = "shut"


def find_nft() -> str | None:
    """Return the path of nft, which is in sbin and so not on every PATH; None if it is not installed."""
    return shutil.which("nft") or shutil.which("nft", path="/usr/sbin:/sbin")


def read_ruleset() -> Sequence[Mapping[str, Any]] | None:
    """Return the rules of nftables; None when they cannot be read (no nft, no right to)."""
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
    """Say whether a packet comes in. The strictest chain of all counts."""
    rules = _rules(ruleset)
    found = [_through(rules, chain, packet) for chain in _inputs(ruleset)]
    for each in (Passage.SHUT, Passage.UNKNOWN):
        if each in found:
            return each
    return Passage.OPEN


def shutting_chain(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> str | None:
    """Return the name of a chain that shuts a packet out ("inet filter input"), None when none does."""
    rules = _rules(ruleset)
    for chain in _inputs(ruleset):
        if _through(rules, chain, packet) is Passage.SHUT:
            return " ".join(_key(chain, "name"))
    return None


def _inputs(ruleset: Sequence[Mapping[str, Any]]) -> Iterator[Mapping[str, Any]]:
    for entry in ruleset:
        chain = entry.get("chain", {})
        if chain.get("hook") == "input" and chain.get("family") in ("ip", "inet"):
            yield chain


def _rules(ruleset: Sequence[Mapping[str, Any]]) -> Mapping[Chain, Sequence[Any]]:
    """Return the expressions of the rules of each chain, in their order."""
    rules: dict[Chain, list[Any]] = {_key(entry["chain"], "name"): [] for entry in ruleset if "chain" in entry}
    for entry in ruleset:
        if "rule" in entry:
            rules.setdefault(_key(entry["rule"], "chain"), []).append(entry["rule"].get("expr", []))
    return rules


def _key(entry: Mapping[str, Any], name: str) -> Chain:
    return str(entry.get("family")), str(entry.get("table")), str(entry.get(name))


def _through(rules: Mapping[Chain, Sequence[Any]], chain: Mapping[str, Any], packet: Packet) -> Passage:
    """Follow the rules of a base chain as the kernel does, and judge by all ends that the packet may find."""
    ends = _ends(rules, _key(chain, "name"), packet, _DEPTH)
    if _GOES_ON in ends:
        ends = ends - {_GOES_ON} | {_ACCEPTED if chain.get("policy", "accept") == "accept" else _REFUSED}
    return Passage.UNKNOWN if len(ends) > 1 else Passage.OPEN if ends == {_ACCEPTED} else Passage.SHUT


def _ends(rules: Mapping[Chain, Sequence[Any]], chain: Chain, packet: Packet, depth: int) -> frozenset[str]:
    """Return the possible verdicts of a chain on a packet: accept, drop, or continue in the calling chain."""
    if chain not in rules or not depth:
        return frozenset((_ACCEPTED, _REFUSED, _GOES_ON))
    found: frozenset[str] = frozenset()
    for expressions in rules[chain]:
        applies, verdict, target = _reading(expressions, packet)
        if applies is False or verdict is None:
            continue
        if verdict in ("jump", "goto"):
            ends = _ends(rules, (*chain[:2], target), packet, depth - 1)
        else:
            ends = _VERDICTS.get(verdict, frozenset((_ACCEPTED, _REFUSED, _GOES_ON)))
        leaves = verdict in ("goto", "return") or _GOES_ON not in ends
        found |= ends if verdict in ("goto", "return") else ends - {_GOES_ON}
        if applies and leaves:
            return found
    return found | {_GOES_ON}


_VERDICTS = {
    "accept": frozenset((_ACCEPTED,)),
    "drop": frozenset((_REFUSED,)),
    "reject": frozenset((_REFUSED,)),
    "return": frozenset((_GOES_ON,)),
}


def _reading(expressions: Sequence[Any], packet: Packet) -> tuple[bool | None, str | None, str]:
    """Return whether a rule applies to a packet (None: perhaps), its verdict (None: none), and where it leads."""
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
    """Say whether a map of verdicts may have one for a packet (None); False when it has none."""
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
            found = _holds(right, packet.port)
        elif payload.get("field") in ("protocol", "nexthdr"):
            found = _holds(right, packet.protocol)
        elif payload.get("field") == "saddr":
            found = _holds(right, packet.source) if packet.source else None
        elif payload.get("protocol") in ("icmp", "icmpv6"):
            return False
    elif isinstance(left, dict) and left.get("meta", {}).get("key") == "l4proto":
        found = _holds(right, packet.protocol)
    elif isinstance(left, dict) and left.get("meta", {}).get("key") in ("iif", "iifname"):
        found = _holds(right, packet.interface) if packet.interface else False if right == "lo" else None
    elif isinstance(left, dict) and left.get("ct", {}).get("key") in ("state", "status"):
        # New, and with no status yet: nobody has translated its address.
        found = _holds(right, "new")
    return found if is_equal or found is None else not found


def _holds(right: Any, value: int | str) -> bool | None:
    """Say whether the right side of a match (a value, set or range) holds a value; None when it cannot be told."""
    if isinstance(right, list):
        right = {"set": right}
    if isinstance(right, dict) and "set" in right:
        answers = [_holds(each, value) for each in right["set"]]
        return True if True in answers else None if None in answers else False
    if isinstance(right, dict) and "range" in right and isinstance(value, int):
        low, high = right["range"]
        return isinstance(low, int) and isinstance(high, int) and low <= value <= high
    if isinstance(right, dict) and "prefix" in right and isinstance(value, str):
        prefix = right["prefix"]
        return ip_address(value) in ip_network(f"{prefix.get('addr')}/{prefix.get('len')}", strict=False)
    if isinstance(right, str) and right.startswith("@"):
        return None
    if isinstance(right, str) and right.endswith("*"):  # names of interfaces
        return str(value).startswith(right[:-1])
    return right == value if isinstance(right, int | str) else None
