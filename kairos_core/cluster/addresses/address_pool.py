"""Sizes the VPN's pool of addresses and the pod network, and warns when the pool is nearly full."""

from __future__ import annotations

from ipaddress import IPv4Network

from kairos_core.model import Finding, Severity
from kairos_core.net.vpn_settings import DEFAULT_SUBNET

WARN_AT = 0.8
"""The used share of the pool from which the status warns."""

UNKNOWN_SUBNET = Finding(
    "address pool",
    Severity.NOTE,
    "the overlay's address range is unknown, so LoadBalancer Services and shared Services get no addresses from Kairos",
    "set p2p.vpn.subnet to that range on every node (for Tailscale: 100.64.0.0/10), and restart the agents",
    code="vpn-subnet-unknown",
)

_DEFAULT_POD_NETWORKS = 256
"""Nodes that fit the default pod network of every engine: a /16, of which each node gets a /24."""

_LARGE_POD_NETWORK = IPv4Network("10.48.0.0/15")
"""Up to /12 it overlaps neither the VPN's pool nor the default service network of any engine."""


def capacity(pool: IPv4Network) -> int:
    """Return the number of addresses in the VPN's pool that machines can lease."""
    return pool.num_addresses - 2


def pool_for(nodes: int) -> IPv4Network:
    """Return a VPN address pool with two addresses per node. The spare ones are for VPN clients and new nodes."""
    pool = DEFAULT_SUBNET
    while capacity(pool) < 2 * nodes:
        pool = pool.supernet()
    return pool


def pod_network_for(nodes: int) -> IPv4Network | None:
    """Return a pod network with a /24 for each node and some spare ones; None if the default is large enough."""
    if nodes <= WARN_AT * _DEFAULT_POD_NETWORKS:
        return None
    network = _LARGE_POD_NETWORK
    while nodes > WARN_AT * network.num_addresses / 256:
        network = network.supernet()
    return network


def how_to_grow(pool: IPv4Network) -> str:
    """Return instructions for enlarging the VPN address pool. Machines keep their addresses in the larger pool."""
    return (
        f"set p2p.vpn.subnet to {pool.supernet()} on every node and restart the agents; machines keep their addresses"
    )


def examine_pool(pool: IPv4Network, in_use: int, reserved: int) -> tuple[Finding, ...]:
    """Return a health finding if the VPN's address pool is nearly full."""
    if in_use + reserved < WARN_AT * capacity(pool):
        return ()
    message = f"{in_use + reserved} of the {capacity(pool)} VPN addresses in {pool} are taken"
    if reserved:
        message += f" ({reserved} reserved for absent machines, which lose them when the pool is full)"
    return (Finding("address pool", Severity.NOTE, message, how_to_grow(pool), code="vpn-pool-full"),)
