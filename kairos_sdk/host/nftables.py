"""Evaluates whether this machine's nftables rules accept a packet. Only `find_nft` and `read_ruleset` do I/O.

Only simple matches are evaluated. If the result depends on others (TCP flags, unconverted iptables matches), it is
`UNKNOWN`. Source of the JSON format: libnftables-json(5).
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from enum import Enum
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

NFT_TIMEOUT = 5.0
"""Timeout in seconds for running nft."""

MOVED_BUNDLE = "/var/lib/kairos/engine_k3s/aux"
"""A link to k3s' firewall programs, if they are needed and k3s has another data directory."""

BUNDLES = (Path("/var/lib/rancher/k3s/data/current/bin/aux"), Path("/var/lib/k0s/bin"), Path(MOVED_BUNDLE))
"""Where the engines unpack their firewall programs."""

_DEPTH = 16
"""Maximum depth of jumps between chains, the same as the kernel's NFT_JUMP_STACK_SIZE."""

_PROTOCOL_NUMBERS: dict[int | str, int] = {"tcp": 6, "udp": 17}
"""nft lists these instead of the names on a system without /etc/protocols."""

Ruleset = Sequence[Mapping[str, Any]]

Chain = tuple[str, str, str]
"""Family, table and name."""

_ACCEPTED = "accept"
_REFUSED = "drop"
_CONTINUE = "continue"


@dataclass(frozen=True, slots=True)
class Packet:
    """The first packet of a connection to this machine, or forwarded to interface `out`. Empty fields are unknown."""

    protocol: str
    port: int
    interface: str = ""
    source: str = ""
    _: KW_ONLY
    destination: str = ""
    out: str = ""
    source_port: int = 40000
    state: str = "new"  # "established" for a reply

    @property
    def version(self) -> int:
        return 6 if ":" in self.source + self.destination else 4


class Passage(Enum):
    """Whether the firewall accepts a packet."""

    OPEN = "open"
    UNKNOWN = "unknown"
    SHUT = "shut"


def first_port(port: str) -> tuple[str, int]:
    """Return the protocol and the first number of a port or range such as "2379-2380/tcp"."""
    numbers, _, protocol = port.partition("/")
    return protocol, int(numbers.partition("-")[0])


def find_nft() -> str | None:
    """Return the path of nft, or None. On a host without one, it is the copy that k3s unpacks (k3s#11267)."""
    places = ("/usr/sbin", "/sbin", *map(str, BUNDLES))  # sbin is not on every PATH
    return shutil.which("nft") or shutil.which("nft", path=":".join(places))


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
    except OSError, subprocess.SubprocessError, ValueError, KeyError:
        return None


def passage(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> Passage:
    """Return whether the ruleset accepts a packet. The strictest chain decides."""
    found = [each for _, each in passages(ruleset, packet)]
    return next((each for each in (Passage.SHUT, Passage.UNKNOWN) if each in found), Passage.OPEN)


def shutting_chain(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> str | None:
    """Return the name of a chain that blocks a packet ("inet filter input"), or None."""
    return next(
        (" ".join(_key(chain, "name")) for chain, each in passages(ruleset, packet) if each is Passage.SHUT), None
    )


def passages(ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> Iterator[tuple[Mapping[str, Any], Passage]]:
    """Yield each base chain that filters a packet, and whether it accepts the packet."""
    walk = _Walk(ruleset, packet)
    families = ("inet", "ip" if packet.version == 4 else "ip6")
    chains = [entry["chain"] for entry in ruleset if entry.get("chain", {}).get("family") in families]
    for hook in ("prerouting", "forward" if packet.out else "input"):
        for chain in (each for each in chains if each.get("hook") == hook and each.get("type") != "nat"):
            verdicts = walk.verdicts(_key(chain, "name"), _DEPTH)
            if _CONTINUE in verdicts:
                policy = _ACCEPTED if chain.get("policy", "accept") == "accept" else _REFUSED
                verdicts = verdicts - {_CONTINUE} | {policy}
            yield chain, _passage(verdicts)


def _passage(verdicts: Collection[str]) -> Passage:
    if len(verdicts) > 1:  # the result depends on a rule that cannot be evaluated here
        return Passage.UNKNOWN
    return Passage.SHUT if _REFUSED in verdicts else Passage.OPEN


def _key(entry: Mapping[str, Any], name: str) -> Chain:
    return str(entry.get("family")), str(entry.get("table")), str(entry.get(name))


_ANY = frozenset((_ACCEPTED, _REFUSED, _CONTINUE))
_VERDICTS = {
    "accept": frozenset((_ACCEPTED,)),
    "drop": frozenset((_REFUSED,)),
    "reject": frozenset((_REFUSED,)),
    "return": frozenset((_CONTINUE,)),
}
_ABSENT = object()
"""The value of a field that the packet does not have. No match on such a field succeeds, not even `!=`."""


class _Walk:
    """Follows one packet through the chains of a ruleset."""

    def __init__(self, ruleset: Sequence[Mapping[str, Any]], packet: Packet) -> None:
        self._packet = packet
        self._mark: int | None = 0  # None once a rule may have set it
        self._rules: dict[Chain, list[Any]] = {_key(each["chain"], "name"): [] for each in ruleset if "chain" in each}
        self._sets: dict[Chain, Any] = {}
        for entry in ruleset:
            if "rule" in entry:
                self._rules.setdefault(_key(entry["rule"], "chain"), []).append(entry["rule"].get("expr", []))
            elif named := entry.get("set") or entry.get("map"):
                self._sets[_key(named, "name")] = {"set": named.get("elem", [])}

    def verdicts(self, chain: Chain, depth: int) -> frozenset[str]:
        """Return the possible verdicts of a chain: accept, drop, or continue in the calling chain."""
        if chain not in self._rules or not depth:
            return _ANY
        found: frozenset[str] = frozenset()
        for expressions in self._rules[chain]:
            for applies, verdict, target in self._outcomes(expressions, chain):
                is_jump = verdict in ("jump", "goto")
                verdicts = self.verdicts((*chain[:2], target), depth - 1) if is_jump else _VERDICTS.get(verdict, _ANY)
                found |= verdicts if verdict in ("goto", "return") else verdicts - {_CONTINUE}
                if applies and (verdict in ("goto", "return") or _CONTINUE not in verdicts):
                    return found
        return found | {_CONTINUE}

    def _outcomes(self, expressions: Sequence[Any], chain: Chain) -> Iterator[tuple[bool | None, str, str]]:
        """Yield each verdict that an nftables rule may give for the packet.

        Each item has whether the verdict applies (None if unknown), the kind of verdict, and the chain to jump to.
        """
        applies: bool | None = True
        is_hidden = False
        for expression in expressions:
            kind, body = next(iter(expression.items())) if isinstance(expression, dict) and expression else ("", {})
            if kind in (*_VERDICTS, "jump", "goto", "queue"):
                yield applies, kind, str(body.get("target")) if kind in ("jump", "goto") else ""
                return
            if kind == "vmap":
                yield from self._mapped(body, chain, applies)
                return
            if kind == "match":
                matched = self._matches(body, chain)
                if matched is False:
                    return
                applies = applies and matched
            elif kind == "mangle":
                self._mark = None
            elif kind == "limit":
                if body.get("inv"):  # `limit rate over` matches only a flood
                    return
            elif kind not in ("counter", "comment", "log", "set"):
                applies = None
                is_hidden = is_hidden or kind == "xt"  # a match or target of iptables, without details
        if is_hidden:
            yield None, "xt", ""

    def _mapped(
        self, vmap: Mapping[str, Any], chain: Chain, applies: bool | None
    ) -> Iterator[tuple[bool | None, str, str]]:
        pairs = self._resolved(vmap.get("data"), chain)
        if not isinstance(pairs, dict):
            yield None, "vmap", ""
            return
        for key, verdict in pairs.get("set", ()):
            matched = self._matches({"op": "==", "left": vmap.get("key"), "right": key}, chain)
            if matched is not False:
                for _, kind, target in self._outcomes([verdict], chain):
                    yield applies and matched, kind, target

    def _resolved(self, right: Any, chain: Chain) -> Any:
        is_name = isinstance(right, str) and right.startswith("@")
        return self._sets.get((*chain[:2], right[1:])) if is_name else right

    def _matches(self, match: Mapping[str, Any], chain: Chain) -> bool | None:
        left = match.get("left")
        right = self._resolved(match.get("right"), chain)
        operator = match.get("op")
        value = self._value(left) if isinstance(left, dict) else None
        if value is _ABSENT:
            return False
        if value is None and right == "lo":
            value = ""  # an unknown interface is not the loopback
        found = None if value is None else _contains(right, value)
        if found is None or operator not in ("==", "in", "!=", "!"):
            return None
        return found == (operator in ("==", "in"))

    def _value(self, left: Mapping[str, Any]) -> Any:
        """Return the value of an expression for the packet: None if unknown, `_ABSENT` if the packet has none."""
        it = self._packet
        (kind, body) = next(iter(left.items()))
        if kind == "payload":
            return self._payload(body.get("protocol"), body.get("field"))
        if kind == "&":
            return 0 if isinstance(body[0], dict) and self._value(body[0]) == 0 else None
        if kind == "exthdr":
            return _ABSENT
        is_multicast = bool(it.destination) and ip_address(it.destination).is_multicast
        if kind == "fib":
            return self._route_lookup(body, is_multicast=is_multicast)
        known: dict[str, dict[str, Any]] = {
            "meta": {
                **dict.fromkeys(("iif", "iifname"), it.interface or None),
                **dict.fromkeys(("oif", "oifname"), it.out),
                "l4proto": it.protocol,
                "nfproto": f"ipv{it.version}",
                "mark": self._mark,
                "pkttype": "multicast" if is_multicast else "host",
            },
            # The connection has no status, because no NAT has been applied.
            "ct": {"state": it.state, "status": "", "direction": "original" if it.state == "new" else "reply"},
        }
        if kind == "ct" and body.get("dir") == "original" and it.state == "new":
            known["ct"] |= {"proto-dst": it.port, **dict.fromkeys(("ip daddr", "ip6 daddr"), it.destination or None)}
        return known[kind].get(body.get("key")) if kind in known else None

    def _route_lookup(self, fib: Mapping[str, Any], *, is_multicast: bool) -> bool | str | None:
        """Return the value of a `fib` expression for the packet, or None if it is unknown."""
        if fib.get("result") == "oif":  # a reverse path filter: there is a route back
            return True
        if fib.get("result") != "type" or "daddr" not in fib.get("flags", ()):
            return None
        if is_multicast:
            return "multicast"
        return "unicast" if self._packet.out else "local"

    def _payload(self, protocol: str | None, field: str) -> Any:
        it = self._packet
        if protocol not in (None, "ether", "th", it.protocol, "ip" if it.version == 4 else "ip6"):
            return _ABSENT
        fields = {"dport": it.port, "sport": it.source_port, "protocol": it.protocol, "nexthdr": it.protocol}
        return (
            None if protocol == "ether" else (fields | {"saddr": it.source, "daddr": it.destination}).get(field) or None
        )


def _contains(right: Any, value: int | str) -> bool | None:
    """Return whether the right side of a match (a value, set or range) contains a value, or None if unknown."""
    if isinstance(right, str) and right.endswith("*"):  # an interface name pattern
        return str(value).startswith(right[:-1])
    if not isinstance(right, list | dict):
        return right in (value, _PROTOCOL_NUMBERS.get(value)) if isinstance(right, int | str) else None
    body: Any
    kind, body = ("set", right) if isinstance(right, list) else next(iter(right.items()))
    if kind in ("set", "elem"):
        return _any_contains(body if kind == "set" else [body.get("val")], value)
    with suppress(ValueError, TypeError):
        if kind == "range":
            low, middle, high = (
                each if isinstance(value, int) else ip_address(each) for each in (body[0], value, body[1])
            )
            return bool(low <= middle <= high)  # type: ignore[operator]
        if kind == "prefix":
            return ip_address(value) in ip_network(f"{body.get('addr')}/{body.get('len')}", strict=False)
    return None


def _any_contains(elements: Sequence[Any], value: int | str) -> bool | None:
    """Return whether an element of a set contains a value. None if none is known to, but one might."""
    answers = [_contains(each, value) for each in elements]
    if True in answers:
        return True
    return None if None in answers else False
