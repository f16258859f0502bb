"""Builds this node's VPN status report and the findings for `kairos doctor` from the kernel's state. No I/O.

The report has the same keys as that of the `vpn` plugin, so that the dashboard works with both.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core import Finding, Prefix, Severity
from kairos_core.model import FindingKind
from kairos_net_wireguard.kernel_state import SILENT_AFTER, KernelPeer, KernelState
from kairos_net_wireguard.roster import WantedPeer
from kairos_sdk.overlay.ip_versions import describe_missing_version

SESSION_GRACE = 30.0
"""Seconds that a live node may have no session before it is reported. Two endpoints are tried in that time."""

_VPN_DOWN = FindingKind("vpn-down", is_per_machine=True)
_VPN_PEERS_UNREACHABLE = FindingKind("vpn-peers-unreachable", is_per_machine=True)
_PODS_NOT_ROUTED = FindingKind("pods-not-routed", is_per_machine=True)


@dataclass(frozen=True, slots=True)
class Condition:
    """A snapshot of this node's VPN state. `names` and `guests` map public keys to node names and guest names."""

    interface: str
    address: str
    mtu: int
    state: KernelState
    wanted: Mapping[bytes, WantedPeer] = field(default_factory=dict)
    names: Mapping[bytes, str] = field(default_factory=dict)
    guests: Mapping[bytes, str] = field(default_factory=dict)
    since: Mapping[bytes, float] = field(default_factory=dict)
    """Seconds since each live peer was first seen."""
    pods: frozenset[Prefix] = frozenset()
    """The kernel's routes to pod networks through the interface."""
    trouble: str = ""
    """The problem with pod routing, or why the kernel rejected a change; empty if there is none."""
    has_fallback: bool = True
    """Whether flannel carries the pod traffic that the VPN does not."""
    access: Mapping[bytes, Mapping[str, Any]] = field(default_factory=dict)
    """Each guest's access rules, as fields of the report."""
    is_up: bool = True
    """Whether the kernel reports the interface as up, with its address."""
    ip_versions: frozenset[int] = frozenset()
    """The IP versions in which this machine reaches other sites."""
    without_common_version: frozenset[bytes] = frozenset()
    """The public keys of the nodes that have only the other IP version."""


def report(condition: Condition, unix_now: float) -> dict[str, Any]:
    """Return the VPN status of this node and its peers as JSON-compatible data."""
    pods = frozenset(half.supernet() for half in condition.pods)
    members = [
        {**_describe(key, peer, condition, unix_now), "pods": None if pods.isdisjoint(peer.allowed) else "vpn"}
        for key, peer in condition.wanted.items()
    ]
    known = condition.state.peers.values()
    return {
        "interface": condition.interface,
        "address": condition.address,
        "port": condition.state.port,
        "mtu": condition.mtu,
        "pods": sum(member["pods"] == "vpn" for member in members),
        "peers": len(condition.wanted),
        "sessions": sum(member["state"] == "up" for member in members),
        "bytes_sent": sum(peer.sent for peer in known),
        "bytes_received": sum(peer.received for peer in known),
        "members": sorted(members, key=lambda member: (member["name"], member["key"])),
    }


def _describe(key: bytes, wanted: WantedPeer, condition: Condition, unix_now: float) -> dict[str, Any]:
    peer = condition.state.peers.get(key, KernelPeer(key))
    age = max(0.0, unix_now - peer.handshake) if peer.handshake else None
    is_up = age is not None and age < SILENT_AFTER  # an idle peer's session is renewed only at this age
    without_session = "waiting" if wanted.keepalive else "idle"
    return {
        "name": condition.guests.get(key) or condition.names.get(key, ""),
        "kind": "guest" if key in condition.guests else "node",
        "key": base64.b64encode(key).decode(),
        "addresses": sorted(str(prefix[0]) for prefix in wanted.allowed if prefix.prefixlen == prefix.max_prefixlen),
        "state": "up" if is_up else without_session,
        "endpoint": str(peer.endpoint) if peer.endpoint else None,
        "handshake": None if age is None else round(age, 1),
        "sent": peer.sent,
        "received": peer.received,
        **condition.access.get(key, {}),
    }


def _advice(condition: Condition, silent: Mapping[bytes, str]) -> str:
    """Return how to get a handshake with some peers, whose names are given by public key."""
    firewall = f"allow UDP port {condition.state.port} in the firewalls between the nodes"
    apart = [name for key, name in silent.items() if key in condition.without_common_version]
    if not apart:
        return firewall
    advice = f"{describe_missing_version(condition.ip_versions, apart)}: give one side both IP versions"
    return advice if len(apart) == len(silent) else f"{advice}. For the others, {firewall}"


def diagnose(condition: Condition, unix_now: float) -> Iterator[Finding]:
    """Yield the health findings for the running VPN."""
    state = report(condition, unix_now)
    if not condition.is_up:
        message = f"{condition.interface} is down or missing, or lacks the address {condition.address}"
        yield Finding(
            "VPN",
            Severity.WRONG,
            message,
            "the agent repairs the interface automatically; if the problem stays, see the agent's log",
            kind=_VPN_DOWN,
        )
        return
    yield Finding(
        "VPN",
        Severity.OK,
        f"the interface {state['interface']} is up with the address {state['address']}, using kernel WireGuard",
    )
    overdue = {base64.b64encode(key).decode() for key, age in condition.since.items() if age >= SESSION_GRACE}
    silent = {
        base64.b64decode(each["key"]): each["name"] or each["key"][:8]
        for each in state["members"]
        if each["state"] == "waiting" and each["key"] in overdue
    }
    if silent:
        message = f"no handshake with {', '.join(silent.values())}, although gossip reports them alive"
        yield Finding("VPN peers", Severity.WRONG, message, _advice(condition, silent), kind=_VPN_PEERS_UNREACHABLE)
    else:
        yield Finding(
            "VPN peers", Severity.OK, f"{state['sessions']} of {state['peers']} peers have a WireGuard session"
        )
    if condition.trouble:
        verdict = Severity.NOTE if condition.has_fallback else Severity.WRONG
        yield Finding("VPN", verdict, condition.trouble, "see the agent's log", kind=_PODS_NOT_ROUTED)
