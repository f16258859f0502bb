"""Makes the report on this node's end of the VPN, and the findings of `kairos doctor`, from the kernel's state. Pure.

The report has the keys of the network `vpn`, so that one dashboard serves both.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core import Finding, Prefix, Severity
from kairos_net_wireguard.kernel_state import SILENT_AFTER, KernelPeer, KernelState
from kairos_net_wireguard.roster import WantedPeer

SESSION_GRACE = 30.0
"""Seconds for which a living node may have no session: two endpoints are tried in that time."""


@dataclass(frozen=True, slots=True)
class Condition:
    """This node's end of the VPN at one moment. `names` are nodes' names by public key, `guests` stock peers'."""

    interface: str
    address: str
    mtu: int
    state: KernelState
    wanted: Mapping[bytes, WantedPeer] = field(default_factory=dict)
    names: Mapping[bytes, str] = field(default_factory=dict)
    guests: Mapping[bytes, str] = field(default_factory=dict)
    since: Mapping[bytes, float] = field(default_factory=dict)
    """For how many seconds each living peer has been wanted."""
    pods: frozenset[Prefix] = frozenset()
    """The routes to pods that the kernel has through the interface."""
    trouble: str = ""
    """What is wrong with routing pods, or why the kernel refused a change; empty when all is well."""
    has_fallback: bool = True
    """Whether flannel carries the pod traffic that the VPN does not."""
    access: Mapping[bytes, Mapping[str, Any]] = field(default_factory=dict, kw_only=True)
    """What each stock peer may reach, as fields of the report."""


def report(condition: Condition, unix_now: float) -> dict[str, Any]:
    """Return the state of this node and its peers, in JSON types."""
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
    is_up = age is not None and age < SILENT_AFTER  # the session of an idle peer is renewed that late
    return {
        "name": condition.guests.get(key) or condition.names.get(key, ""),
        "kind": "guest" if key in condition.guests else "node",
        "key": base64.b64encode(key).decode(),
        "addresses": sorted(str(prefix[0]) for prefix in wanted.allowed if prefix.prefixlen == prefix.max_prefixlen),
        "state": "up" if is_up else "waiting" if wanted.keepalive else "idle",
        "endpoint": str(peer.endpoint) if peer.endpoint else None,
        "handshake": None if age is None else round(age, 1),
        "sent": peer.sent,
        "received": peer.received,
        **condition.access.get(key, {}),
    }


def diagnose(condition: Condition, unix_now: float) -> Iterator[Finding]:
    """Yield the findings on the running VPN."""
    said = report(condition, unix_now)
    port = f"UDP port {said['port']}"
    yield Finding("VPN", Severity.OK, f"{said['interface']} is up with {said['address']}, by the kernel's WireGuard")
    overdue = {base64.b64encode(key).decode() for key, age in condition.since.items() if age >= SESSION_GRACE}
    silent = [
        each["name"] or each["key"][:8]
        for each in said["members"]
        if each["state"] == "waiting" and each["key"] in overdue
    ]
    if silent:
        message = f"no handshake with {', '.join(silent)}, though they live"
        yield Finding("VPN peers", Severity.WRONG, message, f"let {port} through the firewalls between the nodes")
    else:
        yield Finding("VPN peers", Severity.OK, f"{said['sessions']} of {said['peers']} have a session")
    if condition.trouble:
        verdict = Severity.NOTE if condition.has_fallback else Severity.WRONG
        yield Finding("VPN", verdict, condition.trouble, "see the agent's log")
