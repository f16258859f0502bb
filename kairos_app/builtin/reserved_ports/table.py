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
from kairos_core.interfaces.job import ReservedPort
from kairos_sdk.firewall.port_filter import CHECK_INTERVAL, with_interfaces
from kairos_sdk.firewall.reserved_ports import node_addresses, reserved_ports
from kairos_sdk.firewall.rules import PortFilter, format_chains
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import remove_table
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

TABLE = "inet kairos_reserved"

VPN_TABLE = "inet kairos_reserved_vpn"
"""The ports that are reserved only in the VPN. This table never outlives the agent."""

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
                    kernel.want("reserved ports", DesiredState(tables=_tables(ports, closed)))
                await asyncio.sleep(CHECK_INTERVAL)
    finally:
        remove_table(VPN_TABLE)
        if not host.is_needed:
            remove_table(TABLE)


def release_ports() -> list[str]:
    """Delete the tables, and return a line for each that existed."""
    return [f"removed the nftables table {name}" for name in (TABLE, VPN_TABLE) if remove_table(name)]


def _tables(ports: Sequence[ReservedPort], closed: PortFilter) -> dict[str, str]:
    """Return the nft commands for each table.

    The whole VPN is covered, because kube-proxy serves a Service's addresses already on the node that sends. Other
    addresses, such as one from MetalLB or kube-vip, may have any port.
    """
    vpn = with_interfaces(closed).vpn_networks
    everywhere = [each for each in ports if not each.is_only_in_vpn]
    tables = {TABLE: format_table(TABLE, everywhere, (*_OWN_ADDRESSES, *node_addresses(closed.interface), *vpn))}
    if in_vpn := [each for each in ports if each.is_only_in_vpn]:
        tables[VPN_TABLE] = format_table(VPN_TABLE, in_vpn, vpn)
    return tables


def format_table(name: str, ports: Sequence[ReservedPort], destinations: Iterable[str]) -> str:
    """Return the nft commands that create a table which reserves `ports` at these addresses and ranges."""
    hook = "type nat hook {} priority -110; policy accept;"  # Kubernetes has -100
    chains = {
        "untranslated": _untranslated(destinations),
        "ports": map(_jump, ports),
        "prerouting": (hook.format("prerouting"), "jump ports"),
        "output": (hook.format("output"), "jump ports"),
    }
    return format_chains(name, chains)


def _jump(reserved: ReservedPort) -> str:
    numbers, _, protocol = reserved.port.partition("/")
    return f"{protocol} dport {numbers} jump untranslated"


def _untranslated(destinations: Iterable[str]) -> Iterator[str]:
    for network in map(ip_network, destinations):
        family = "ip" if network.version == 4 else "ip6"
        yield f"{family} daddr {network} dnat {family} to {family} daddr"
