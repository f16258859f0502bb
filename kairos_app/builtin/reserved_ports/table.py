"""The nftables table that keeps Services and host ports from taking the ports that a node needs.

Kubernetes translates a packet's destination before the packet reaches a socket, so a listening program does not hold
its port. The kernel translates a connection only once, though. These rules come first, and translate it to itself.
Source: nf_nat_inet_fn in linux/net/netfilter/nf_nat_core.c.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_network

from kairos_core import JobHost
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.interfaces.job import ReservedPort
from kairos_sdk.firewall.port_filter import CHECK_INTERVAL, with_vpn_addresses
from kairos_sdk.firewall.reserved_ports import reserved_ports
from kairos_sdk.firewall.rules import PortFilter, format_chains
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import remove_table
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

TABLE = "inet kairos_reserved"

_OWN_ADDRESSES = ("127.0.0.0/8", "::1", "fe80::/10")


async def keep_ports_reserved(host: JobHost, kernel: KernelReconciler) -> None:
    """Keep the table loaded until cancelled. It stays while Kubernetes runs without the agent. Raises KairosError."""
    closed = PortFilter.of(await host.closed_ports())
    if not closed.inbound.networks:  # an engine without Services takes no port
        return
    try:
        async with kernel.running():
            while True:
                if find_nft() is not None:  # a node needs no nftables; the doctor still finds a taken port
                    ports = reserved_ports(host.reserved_ports(), closed.inbound)
                    own = [each.host for each in lan_addresses()]
                    table = format_table(ports, own, with_vpn_addresses(closed).vpn_networks)
                    kernel.want("reserved ports", DesiredState(tables={TABLE: table}))
                await asyncio.sleep(CHECK_INTERVAL)
    finally:
        if not host.is_needed:
            release_ports()


def release_ports() -> list[str]:
    """Delete the table, and return a line if it existed."""
    return [f"removed the nftables table {TABLE}"] if remove_table(TABLE) else []


def format_table(ports: Sequence[ReservedPort], own: Iterable[str], vpn: Iterable[str]) -> str:
    """Return the nft commands that create the table. `own` has this node's addresses, and `vpn` the VPN's ranges.

    The whole VPN is covered, because kube-proxy serves a Service's addresses already on the node that sends. Other
    addresses, such as one from MetalLB or kube-vip, may have any port.
    """
    hook = "type nat hook {} priority -110; policy accept;"  # Kubernetes has -100
    chains = {
        "to_vpn": _untranslated(vpn),
        "to_node": (*_untranslated((*_OWN_ADDRESSES, *own)), "jump to_vpn"),
        "ports": map(_jump, ports),
        "prerouting": (hook.format("prerouting"), "jump ports"),
        "output": (hook.format("output"), "jump ports"),
    }
    return format_chains(TABLE, chains)


def _jump(reserved: ReservedPort) -> str:
    numbers, _, protocol = reserved.port.partition("/")
    chain = "to_vpn" if reserved.is_only_in_vpn else "to_node"
    return f"{protocol} dport {numbers} jump {chain}"


def _untranslated(destinations: Iterable[str]) -> Iterator[str]:
    for network in map(ip_network, destinations):
        family = "ip" if network.version == 4 else "ip6"
        yield f"{family} daddr {network} dnat {family} to {family} daddr"
