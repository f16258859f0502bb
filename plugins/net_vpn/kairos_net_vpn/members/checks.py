"""Checks the running VPN: tunnel, peers, relays, pods and drops. Names each problem with its remedy. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from kairos_core import Finding, Severity
from kairos_net_vpn.records.drops import VpnDrop

SESSION_GRACE = 15.0
"""Seconds for which a living node may have no session: the handshake, and the statistics that show it, take up to ten.
Raising it reports an unreachable node later."""

STATISTICS_OVERDUE = 30.0
"""Seconds without statistics after which the data plane counts as hung. The agent asks for them every five."""

UNANSWERED = 30.0
"""Seconds for which a node may answer nothing while packets go to it. A living node answers within ten, or makes a new
handshake within fifteen; the statistics are up to five seconds old."""

DROP_WINDOW = 60.0
"""Seconds over which drops are counted. Raising it finds rarer problems, and reports solved ones for longer."""

MANY_DROPS = 60
"""Drops of one kind within DROP_WINDOW that are reported: one each second. Every network loses some."""

ACTIONABLE_DROPS: Mapping[str, tuple[str, str]] = MappingProxyType(
    {
        VpnDrop.OVERSIZED: ("datagrams are too large for the LAN", "set a smaller p2p.vpn.mtu"),
        VpnDrop.UNREACHABLE: ("this machine has no route to a node's LAN address", "ip route"),
        VpnDrop.SEND_FULL: ("more is sent than the LAN takes", "look who sends: kairos vpn peers"),
        VpnDrop.TUN_REFUSED: ("the kernel does not take packets from the tunnel", "ip link set dev {interface} up"),
        VpnDrop.UNSEAL: ("datagrams were altered, or forged", "look for two machines with one identity"),
        VpnDrop.COOKIE: ("there are too many handshakes", "look who floods UDP port {port}"),
        VpnDrop.FLOODED: ("there are too many handshakes", "look who floods UDP port {port}"),
        VpnDrop.SOURCE_MISMATCH: (
            "a node sends from addresses that it does not offer",
            "p2p.vpn.routes there, p2p.vpn.accept_routes here",
        ),
        VpnDrop.RELAY_FLOOD: ("more is relayed than two nodes may", "let UDP port {port} through between all nodes"),
    }
)
"""Drops that an operator can stop: what each means, and the remedy."""


@dataclass(frozen=True, slots=True)
class Condition:
    """The state of the VPN that `diagnose` judges."""

    report: Mapping[str, Any]
    """The answer of `members.report`."""
    is_up: bool
    """Whether the tunnel's interface is up."""
    age: float | None
    """Seconds since the data plane's last statistics; None before the first."""
    awaited: Mapping[bytes, float] = field(default_factory=dict)
    """The public keys of living nodes, each with the seconds since the node was first seen alive."""
    unanswered: Mapping[bytes, float] = field(default_factory=dict)
    """The public keys of peers that answer nothing, each with the seconds since the first packet without an answer."""
    drops: Mapping[str, int] = field(default_factory=dict)
    """Packets dropped within DROP_WINDOW, by kind."""
    ends: int = 0
    """How often the data plane's process has ended within DROP_WINDOW."""
    pods_trouble: str = ""
    """What is wrong with routing pods through the VPN; empty when nothing is."""
    has_fallback: bool = True
    """Whether flannel carries the pod traffic that the VPN does not."""


def diagnose(condition: Condition) -> Iterator[Finding]:
    """Yield the findings, the most fundamental first."""
    yield _tunnel(condition)
    yield _peers(condition)
    yield from _relayed(condition)
    yield from _pods(condition)
    yield from _drops(condition)


def _tunnel(condition: Condition) -> Finding:
    interface, address = condition.report["interface"], condition.report["address"]
    if not condition.is_up:
        message = f"the interface {interface} is down, or gone; nothing goes through the VPN"
        return Finding("VPN tunnel", Severity.WRONG, message, f"ip link set dev {interface} up; else restart the agent")
    if condition.ends > 1:  # after a single end, the supervisor started the data plane again: nothing to report
        message = f"the VPN's data plane has ended {condition.ends} times within a minute; nothing gets far through it"
        return Finding("VPN tunnel", Severity.WRONG, message, "read why in the agent's log: journalctl -u kairos")
    if condition.age is not None and condition.age > STATISTICS_OVERDUE:
        message = f"the data plane has said nothing for {condition.age:.0f} s"
        return Finding("VPN tunnel", Severity.WRONG, message, "see the agent's log, and restart the agent")
    return Finding("VPN tunnel", Severity.OK, f"{interface} is up with {address}")


def _peers(condition: Condition) -> Finding:
    awaited = [member for member in condition.report["members"] if _alive_for(condition, member) > SESSION_GRACE]
    missing = sorted(_name(member) for member in awaited if _is_unreached(condition, member))
    if not awaited:
        message = "other nodes have only just come" if condition.awaited else "no other node is here to reach"
        return Finding("VPN peers", Severity.OK, message)
    if not missing and (unused := sum(member.get("handshake", 0) is None for member in awaited)):
        message = f"{len(awaited) - unused} other nodes are reached; tunnels to {unused} more open on demand"
        return Finding("VPN peers", Severity.OK, message)
    if not missing:
        return Finding("VPN peers", Severity.OK, f"all {len(awaited)} other nodes that live are reached")
    who = "none of the others" if len(missing) == len(awaited) > 1 else ", ".join(missing)
    message = f"{who} can be reached through the VPN; {len(awaited)} are here"
    if len(missing) == len(awaited) == 1:
        message = f"{who}, the only other node here, cannot be reached through the VPN"
    elif len(missing) < len(awaited):
        message = f"{who} cannot be reached through the VPN, {len(awaited) - len(missing)} others can"
    return Finding("VPN peers", Severity.WRONG, message, _firewall_advice(condition))


def _relayed(condition: Condition) -> Iterator[Finding]:
    ways = [(_name(member), str(member["path"])) for member in condition.report["members"] if member["path"]]
    relayed = [f"{name} through {path.removeprefix('relay ')}" for name, path in ways if path.startswith("relay ")]
    if relayed:
        message = f"not reached directly, which costs speed: {', '.join(sorted(relayed))}"
        yield Finding("VPN paths", Severity.NOTE, message, _firewall_advice(condition))


def _pods(condition: Condition) -> Iterator[Finding]:
    """Yield a finding on how other nodes' pods are reached; none where no other node has pods."""
    ways = {_name(member): member.get("pods") for member in condition.report["members"]}
    slow = sorted(name for name, way in ways.items() if way == "flannel")
    lost = sorted(name for name, way in ways.items() if way == "unreachable")
    if condition.pods_trouble and condition.has_fallback:
        yield Finding("VPN pods", Severity.NOTE, condition.pods_trouble)
    elif condition.pods_trouble:
        yield Finding("VPN pods", Severity.WRONG, condition.pods_trouble, "give the cluster another pod range")
    elif lost:
        message = f"the pods on {', '.join(lost)} are unreachable: no matching pod network was announced"
        yield Finding("VPN pods", Severity.WRONG, message, "check the engine and the version there: kairos status")
    elif slow and "vpn" in ways.values():
        message = f"those of {', '.join(slow)} are reached through flannel, which is slower"
        yield Finding("VPN pods", Severity.NOTE, message, "run the same version of Kairos on all nodes")
    elif "vpn" in ways.values():
        detail = ", without flannel's tunnel" if condition.has_fallback else ""
        yield Finding("VPN pods", Severity.OK, f"those of other nodes are reached through the VPN{detail}")


def _drops(condition: Condition) -> Iterator[Finding]:
    many = {
        drop: count
        for drop, count in sorted(condition.drops.items())
        if count >= MANY_DROPS and drop in ACTIONABLE_DROPS
    }
    if many:
        meanings = [f"{ACTIONABLE_DROPS[drop][0]} ({drop}: {count} in a minute)" for drop, count in many.items()]
        remedies = dict.fromkeys(ACTIONABLE_DROPS[drop][1].format_map(condition.report) for drop in many)
        yield Finding("VPN drops", Severity.NOTE, "; ".join(meanings), "; ".join(remedies))


def _is_unreached(condition: Condition, member: Mapping[str, Any]) -> bool:
    """Say whether a node cannot be reached. An `idle` node can: the next packet to it starts a handshake."""
    return member["state"] == "waiting" or condition.unanswered.get(base64.b64decode(member["key"]), 0.0) > UNANSWERED


def _alive_for(condition: Condition, member: Mapping[str, Any]) -> float:
    return condition.awaited.get(base64.b64decode(member["key"]), 0.0)


def _name(member: Mapping[str, Any]) -> str:
    return str(member["name"] or member["key"][:8])


def _firewall_advice(condition: Condition) -> str:
    return f"let UDP port {condition.report['port']} of this machine in, and that of the others: kairos vpn peers"
