"""Health checks for the running VPN: tunnel, peers, relays, pods and drops. Each problem comes with a fix. No I/O."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from kairos_core import Finding, Severity
from kairos_core.model import Command, FindingKind, Remedy
from kairos_net_vpn.records.drops import VpnDrop
from kairos_sdk.overlay.ip_versions import ADD_IP_VERSION, describe_missing_version

SESSION_GRACE = 15.0
"""Seconds that a live node may have no session before it is reported. The handshake and the statistics that show it
take up to 10 s."""

STATISTICS_OVERDUE = 30.0
"""Seconds without statistics after which the data plane counts as hung. The agent requests them every 5 s."""

UNANSWERED = 30.0
"""Seconds that a node may leave packets unanswered before it is reported. A live node replies within 10 s or starts a
new handshake within 15 s, and the statistics are up to 5 s old."""

DROP_WINDOW = 60.0
"""Seconds over which drops are counted. A longer window finds rarer problems, but reports solved ones for longer."""

MANY_DROPS = 60
"""Drops of one kind within DROP_WINDOW at which they are reported: one per second. A few drops are normal."""

ACTIONABLE_DROPS: Mapping[str, tuple[str, str]] = MappingProxyType(
    {
        VpnDrop.OVERSIZED: ("datagrams are too large for the LAN", "set a smaller p2p.vpn.mtu"),
        VpnDrop.UNREACHABLE: ("this machine has no route to a node's LAN address", "ip route"),
        VpnDrop.SEND_FULL: ("traffic exceeds what the LAN can carry", "find the busy peer: kairos vpn peers"),
        VpnDrop.TUN_REFUSED: ("the kernel rejects packets from the tunnel", "ip link set dev {interface} up"),
        VpnDrop.UNSEAL: ("datagrams were altered or forged", "look for two machines with one identity"),
        VpnDrop.COOKIE: ("there are too many handshakes", "find the host that floods UDP port {port}"),
        VpnDrop.FLOODED: ("there are too many handshakes", "find the host that floods UDP port {port}"),
        VpnDrop.SOURCE_MISMATCH: (
            "a node sends from addresses that it does not advertise",
            "check p2p.vpn.routes on that node, and p2p.vpn.accept_routes on this one",
        ),
        VpnDrop.RELAY_FLOOD: ("relayed traffic exceeds the rate limit", "allow UDP port {port} between all nodes"),
    }
)
"""The drops that an administrator can fix, each with its meaning and the fix."""

_VPN_DOWN = FindingKind("vpn-down", is_per_machine=True)
_VPN_CRASHING = FindingKind("vpn-crashing", is_per_machine=True)
_VPN_HUNG = FindingKind("vpn-hung", is_per_machine=True)
_VPN_PEERS_UNREACHABLE = FindingKind("vpn-peers-unreachable", is_per_machine=True)
_PODS_NOT_ROUTED = FindingKind("pods-not-routed", is_per_machine=True)
_PODS_UNREACHABLE = FindingKind("pods-unreachable", is_per_machine=True)


@dataclass(frozen=True, slots=True)
class Condition:
    """A snapshot of the VPN's state, which is the input of the health checks in `diagnose`."""

    report: Mapping[str, Any]
    """The result of `members.report.report`."""
    is_up: bool
    """Whether the tunnel's interface is up."""
    age: float | None
    """Seconds since the data plane's last statistics; None before the first."""
    awaited: Mapping[bytes, float] = field(default_factory=dict)
    """Seconds since each live node was first seen alive, by public key."""
    unanswered: Mapping[bytes, float] = field(default_factory=dict)
    """For each peer that does not reply, by public key: the seconds since the first unanswered packet."""
    drops: Mapping[str, int] = field(default_factory=dict)
    """Packets dropped within DROP_WINDOW, by kind."""
    ends: int = 0
    """How often the data plane process has exited within DROP_WINDOW."""
    pods_trouble: str = ""
    """The problem with routing pod traffic through the VPN; empty if there is none."""
    has_fallback: bool = True
    """Whether flannel carries the pod traffic that the VPN does not."""
    ip_versions: frozenset[int] = frozenset()
    """The IP versions in which this machine reaches other sites."""
    without_common_version: frozenset[bytes] = frozenset()
    """The public keys of the nodes that have only the other IP version."""


def diagnose(condition: Condition) -> Iterator[Finding]:
    """Yield the VPN's health findings, starting with the most basic: tunnel, peers, relays, pods, drops."""
    yield _tunnel(condition)
    yield _peers(condition)
    yield from _relayed(condition)
    yield from _pods(condition)
    yield from _drops(condition)


def _tunnel(condition: Condition) -> Finding:
    interface = condition.report["interface"]
    address = condition.report["address"]
    if not condition.is_up:
        message = f"the interface {interface} is down or missing, so the VPN carries no traffic"
        return Finding(
            "VPN tunnel",
            Severity.WRONG,
            message,
            Remedy(Command(f"ip link set dev {interface} up"), "; if that fails, restart the agent"),
            kind=_VPN_DOWN,
        )
    if condition.ends > 1:  # a single exit is not reported: the supervisor has restarted the data plane
        message = f"the VPN's data plane has exited {condition.ends} times within a minute, so traffic is interrupted"
        return Finding(
            "VPN tunnel",
            Severity.WRONG,
            message,
            Remedy("see the agent's log: ", Command("journalctl -u kairos")),
            kind=_VPN_CRASHING,
        )
    if condition.age is not None and condition.age > STATISTICS_OVERDUE:
        message = f"the data plane has not responded for {condition.age:.0f} s"
        return Finding(
            "VPN tunnel", Severity.WRONG, message, "see the agent's log, and restart the agent", kind=_VPN_HUNG
        )
    return Finding("VPN tunnel", Severity.OK, f"the interface {interface} is up with the address {address}")


def _peers(condition: Condition) -> Finding:
    awaited = [member for member in condition.report["members"] if _alive_for(condition, member) > SESSION_GRACE]
    unreached = [member for member in awaited if _is_unreached(condition, member)]
    missing = sorted(map(_name, unreached))
    if not awaited:
        message = "the other nodes have just joined" if condition.awaited else "no other node is online"
        return Finding("VPN peers", Severity.OK, message)
    if not missing and (unused := sum(member.get("handshake", 0) is None for member in awaited)):
        message = f"{len(awaited) - unused} other nodes are reachable; tunnels to {unused} more open on demand"
        return Finding("VPN peers", Severity.OK, message)
    if not missing:
        return Finding("VPN peers", Severity.OK, f"all {len(awaited)} other online nodes are reachable through the VPN")
    names = "no other node" if len(missing) == len(awaited) > 1 else ", ".join(missing)
    message = f"{names} can be reached through the VPN; {len(awaited)} are online"
    if len(missing) == len(awaited) == 1:
        message = f"{names}, the only other live node, cannot be reached through the VPN"
    elif len(missing) < len(awaited):
        message = f"{names} cannot be reached through the VPN, {len(awaited) - len(missing)} others can"
    return Finding("VPN peers", Severity.WRONG, message, _advice(condition, unreached), kind=_VPN_PEERS_UNREACHABLE)


def _relayed(condition: Condition) -> Iterator[Finding]:
    members = [member for member in condition.report["members"] if str(member["path"]).startswith("relay ")]
    relayed = [f"{_name(member)} through {member['path'].removeprefix('relay ')}" for member in members]
    if relayed:
        message = f"relayed instead of direct, which is slower: {', '.join(sorted(relayed))}"
        yield Finding(
            "VPN paths", Severity.NOTE, message, _advice(condition, members, is_relayed=True), code="vpn-relayed"
        )


def _pods(condition: Condition) -> Iterator[Finding]:
    """Yield a health finding on how this node reaches other nodes' pods. Yield nothing if they have no pods."""
    paths = {_name(member): member.get("pods") for member in condition.report["members"]}
    slow = sorted(name for name, path in paths.items() if path == "flannel")
    lost = sorted(name for name, path in paths.items() if path == "unreachable")
    if condition.pods_trouble and condition.has_fallback:
        yield Finding("VPN pods", Severity.NOTE, condition.pods_trouble, kind=_PODS_NOT_ROUTED)
    elif condition.pods_trouble:
        yield Finding(
            "VPN pods",
            Severity.WRONG,
            condition.pods_trouble,
            "give the cluster another pod CIDR",
            kind=_PODS_NOT_ROUTED,
        )
    elif lost:
        message = f"the pods on {', '.join(lost)} are unreachable: no matching pod network was announced"
        yield Finding(
            "VPN pods",
            Severity.WRONG,
            message,
            Remedy("check the Kubernetes engine and the Kairos version on those nodes: ", Command("kairos status")),
            kind=_PODS_UNREACHABLE,
        )
    elif slow and "vpn" in paths.values():
        message = f"the pods on {', '.join(slow)} are reached through flannel, which is slower"
        yield Finding(
            "VPN pods",
            Severity.NOTE,
            message,
            "run the same version of Kairos on all nodes",
            code="pods-through-flannel",
        )
    elif "vpn" in paths.values():
        detail = ", without flannel's tunnel" if condition.has_fallback else ""
        yield Finding("VPN pods", Severity.OK, f"the pods on other nodes are reached through the VPN{detail}")


def _drops(condition: Condition) -> Iterator[Finding]:
    many = {
        drop: count
        for drop, count in sorted(condition.drops.items())
        if count >= MANY_DROPS and drop in ACTIONABLE_DROPS
    }
    if many:
        meanings = [f"{ACTIONABLE_DROPS[drop][0]} ({drop}: {count} in a minute)" for drop, count in many.items()]
        remedies = dict.fromkeys(ACTIONABLE_DROPS[drop][1].format_map(condition.report) for drop in many)
        yield Finding("VPN drops", Severity.NOTE, "; ".join(meanings), "; ".join(remedies), code="vpn-drops")


def _is_unreached(condition: Condition, member: Mapping[str, Any]) -> bool:
    """Return True if a node is unreachable. An `idle` node is reachable: the next packet to it starts a handshake."""
    return member["state"] == "waiting" or condition.unanswered.get(base64.b64decode(member["key"]), 0.0) > UNANSWERED


def _alive_for(condition: Condition, member: Mapping[str, Any]) -> float:
    return condition.awaited.get(base64.b64decode(member["key"]), 0.0)


def _name(member: Mapping[str, Any]) -> str:
    return str(member["name"] or member["key"][:8])


def _advice(condition: Condition, members: Sequence[Mapping[str, Any]], *, is_relayed: bool = False) -> str:
    """Return how to get a direct path to these members."""
    ports = f"allow inbound UDP port {condition.report['port']} here, and the other nodes' ports; see: "
    firewall = Remedy(ports, Command("kairos vpn peers"))
    apart = [_name(each) for each in members if base64.b64decode(each["key"]) in condition.without_common_version]
    if not apart:
        return firewall
    fix = "give one side both IP versions" if is_relayed else ADD_IP_VERSION
    advice = f"{describe_missing_version(condition.ip_versions, apart)}: {fix}"
    return advice if len(apart) == len(members) else Remedy(f"{advice}. For the others, ", firewall)
