"""Says what will not work for a WireGuard guest with its wg-quick file, and what to do about it. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from kairos_net_vpn.members.guest_port import BLOCKED, OPEN
from kairos_sdk.firewall.rules import INSTALL_NFT
from kairos_sdk.text import clean

PRIVATE_ENDPOINTS = "private_endpoints"
"""The code of the warning that the guest's DNS servers can be reached only from their own network."""

MAX_NAMED = 5
"""Nodes that one warning names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedNode:
    """A node in a guest's file. `guest_port` is the node's own word, and None if it has not said."""

    name: str
    port: int
    is_public: bool = False
    is_ipv6: bool = False
    is_dns_server: bool = False
    has_names: bool = True
    lacks_nft: bool = False
    guest_port: object = None


def port_warnings(nodes: Sequence[ListedNode], *, is_port_fixed: bool) -> Iterator[tuple[str, str]]:
    """Yield the code and text of a warning if a firewall blocks a node's port, or may do so."""
    blocked = [node for node in nodes if node.guest_port == BLOCKED]
    unsure = [node for node in nodes if node.guest_port not in (BLOCKED, OPEN)]
    cause = "" if is_port_fixed else " Without p2p.vpn.port, a node may have a random port."
    if blocked:
        text = (
            f"The guest cannot connect to these nodes, whose firewall blocks the VPN's UDP port: {_ports(blocked)}."
            f"{cause} For the commands that open it, run: kairos doctor --all"
        )
        yield "firewall", text
    if unsure and not is_port_fixed:
        text = f"If these nodes have a firewall, open the VPN's UDP port there: {_ports(unsure)}.{cause}"
        yield "random_port", text


def ipv6_warnings(nodes: Sequence[ListedNode]) -> Iterator[tuple[str, str]]:
    """Yield a warning if the file has only an IPv6 address for some node."""
    if only_ipv6 := [node for node in nodes if node.is_ipv6]:
        yield "ipv6_only", f"These nodes have only IPv6, so the guest's network needs it too: {_names(only_ipv6)}."


def nft_warnings(nodes: Sequence[ListedNode]) -> Iterator[tuple[str, str]]:
    """Yield a warning for a guest with access rules if a node cannot enforce them."""
    if lacking := [node for node in nodes if node.lacks_nft]:
        text = f"The guest reaches nothing on {_names(lacking)}: its access rules need nft. There, {INSTALL_NFT}."
        yield "nftables", text


def dns_warnings(nodes: Sequence[ListedNode], *, may_use_dns: bool) -> Iterator[tuple[str, str]]:
    """Yield a warning if the file has no DNS servers, or only some that are out of reach away from home."""
    servers = [node for node in nodes if node.is_dns_server]
    if not servers:
        reason = _why_no_dns(nodes, may_use_dns=may_use_dns)
        yield "no_dns", f"The file has no DNS line, so the guest cannot resolve names such as shop.kairos: {reason}"
    elif not any(node.is_public for node in servers):
        # The apps send all queries to these servers. A public one as a fallback would be asked for .kairos too.
        text = (
            f"The guest's DNS servers ({_names(servers)}) have private addresses. Outside their network, it resolves "
            "no names at all while the tunnel is on. Turn the tunnel off when you leave; on iOS, On-Demand Activation "
            "for only your Wi-Fi does that. To use it anywhere, forward a UDP port on your router to such a node, or "
            "look up the public address of a cloud server. Then use: kairos vpn peer add --public-endpoint"
        )
        yield PRIVATE_ENDPOINTS, text


def _why_no_dns(nodes: Sequence[ListedNode], *, may_use_dns: bool) -> str:
    again = "Then copy that line from: kairos vpn peer show NAME"
    if not may_use_dns:
        return "its rules lack the nodes' port 53. If it needs names, add it again with also: --allow nodes:53"
    if not any(node.has_names for node in nodes):
        return f"no node serves names. Set p2p.dns: true. {again}"
    if all(node.lacks_nft for node in nodes):
        return f"a node needs nftables to answer on port 53. Install that package on the nodes. {again}"
    return (
        "no node answers on port 53. That needs nftables, an upstream DNS server, and no other program on that port; "
        f"see: kairos doctor --all. {again}"
    )


def _names(nodes: Sequence[ListedNode]) -> str:
    return _listed([clean(node.name) for node in nodes])


def _ports(nodes: Sequence[ListedNode]) -> str:
    return _listed([f"{node.port} on {clean(node.name)}" for node in nodes])


def _listed(items: Sequence[str]) -> str:
    more = f" and {len(items) - MAX_NAMED} more" if len(items) > MAX_NAMED else ""
    return ", ".join(items[:MAX_NAMED]) + more
