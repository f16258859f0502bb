"""Builds the report for `kairos vpn status` and `kairos vpn peers`, in JSON types and without secrets."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_core import NetworkHost
from kairos_net_vpn.dataplane.messages import PeerStats, SetPeer, Stats
from kairos_net_vpn.members.admin_requests import ThisNode, names_of
from kairos_net_vpn.wireguard.spec import Timing
from kairos_sdk.firewall.guest_filter import GuestFilter
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.overlay.guests import AdmittedGuest


@dataclass(frozen=True, slots=True)
class DataPlaneState:
    """The data plane's peer list and latest statistics. `age` is the age of the statistics in seconds."""

    peers: Mapping[bytes, SetPeer]
    stats: Stats | None
    age: float
    timing: Timing
    unrouted: Mapping[str, str] = field(default_factory=dict)
    """The pod status to report for a node whose pods the VPN does not route, by node address."""


def report(
    host: NetworkHost,
    node: ThisNode,
    admitted: Mapping[bytes, AdmittedGuest],
    state: DataPlaneState,
    guests: GuestFilter,
) -> dict[str, Any]:
    """Return the VPN status: this node's settings and counters, and the state of each peer (key `members`)."""
    stats = state.stats
    found = {each.key: each for each in stats.peers} if stats else {}
    owners = _owners_by_key(host, admitted)
    members = [
        {
            **owners.get(key, _UNKNOWN),
            **describe_peer(peer, found.get(key), state.age, state.timing),
            **_path_to(found.get(key), owners),
            "pods": _pods(peer, state.unrouted),
            **(guests.describe(admitted[key].peer.access) if key in admitted else {}),
        }
        for key, peer in state.peers.items()
    ]
    own = {"interface": node.interface, "address": str(node.address), "port": node.port, "mtu": node.mtu}
    own["pods"] = sum(member["pods"] == "vpn" for member in members)
    details = {"drops": dict(stats.drops) if stats else {}, "path": _packet_path(stats) if stats else {}}
    return {**own, **metrics(stats, state.timing), **details, "members": sorted(members, key=_by_name)}


_UNKNOWN = {"name": "", "kind": "node", "peer": None, "admitted_by": None}


def _owners_by_key(host: NetworkHost, admitted: Mapping[bytes, AdmittedGuest]) -> dict[bytes, dict[str, Any]]:
    """Return the name, kind and peer id of each node and WireGuard guest device, by public key."""
    names = names_of(host)
    owners = {}
    for peer, entry in host.published(VPN_TOPIC).items():
        if isinstance(entry.get("key"), bytes):
            name = names.get(peer) or peer.short
            owners[entry["key"]] = {**_UNKNOWN, "name": name, "peer": str(peer)}
    for key, admission in admitted.items():
        owners[key] = {"name": admission.name, "kind": "guest", "peer": None, "admitted_by": str(admission.admitted_by)}
    return owners


def _packet_path(stats: Stats) -> dict[str, Any]:
    """Return the kernel offloads and the data cipher that are in use."""
    used = [name for name, is_used in asdict(stats.offloads).items() if is_used and name != "aes"]
    return {"offloads": used, "cipher": stats.offloads.cipher}


def _path_to(stats: PeerStats | None, owners: Mapping[bytes, Mapping[str, Any]]) -> dict[str, Any]:
    """Return how a peer is reached, directly or through a relay, and the path's MTU once that is known."""
    if stats is None or stats.path is None:
        return {"path": None, "path_mtu": None}
    if stats.path == "detour":
        return {"path": "relay p2p.relays", "path_mtu": stats.mtu}
    kind, _, key = stats.path.partition(" ")
    relay = owners.get(base64.b64decode(key), _UNKNOWN)["name"] or key[:8] if key else ""
    return {"path": f"{kind} {relay}".rstrip(), "path_mtu": stats.mtu}


def _pods(peer: SetPeer, unrouted: Mapping[str, str]) -> str | None:
    """Return how packets reach a node's pods: `vpn`, `flannel` or `unreachable`; None for a node without pods."""
    if peer.pods:
        return "vpn"
    return next((unrouted[address] for address in peer.addresses if address in unrouted), None)


def _by_name(member: Mapping[str, Any]) -> tuple[str, str]:
    return member["name"], member["key"]


def describe_peer(peer: SetPeer, stats: PeerStats | None, age: float, timing: Timing) -> dict[str, Any]:
    """Return one peer's state and counters, in JSON types. `age` is the age of the statistics in seconds."""
    handshake = None if stats is None or stats.handshake is None else round(stats.handshake + age, 1)
    if handshake is None:
        state = "waiting" if peer.eager else "idle"
    else:
        state = "up" if handshake < timing.reject_after else "idle"
    return {
        "key": base64.b64encode(peer.key).decode(),
        "addresses": list(peer.addresses),
        "state": state,
        "endpoint": stats.endpoint if stats else None,
        "handshake": handshake,
        "sent": stats.sent if stats else 0,
        "received": stats.received if stats else 0,
        "dropped": stats.refused if stats else 0,
    }


def metrics(stats: Stats | None, timing: Timing) -> dict[str, int]:
    """Return the numbers that the agent exports as metrics."""
    peers = stats.peers if stats else ()
    live = [each for each in peers if each.handshake is not None and each.handshake < timing.reject_after]
    return {
        "peers": len(peers),
        "sessions": len(live),
        "bytes_sent": sum(each.sent for each in peers),
        "bytes_received": sum(each.received for each in peers),
    }
