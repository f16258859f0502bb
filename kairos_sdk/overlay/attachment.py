"""The checks and steps that come before a VPN interface is created: capability, port, address pool and lease."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from pathlib import Path

from kairos_core.errors import NetworkError
from kairos_core.host import netlink
from kairos_core.host.lan_interfaces import is_tunnel
from kairos_core.interfaces import NetworkHost
from kairos_core.model import Attachment, Finding, FindingKind, Severity
from kairos_core.net.prefixes import ConnectedNetwork, Prefix, is_almost_default, is_within
from kairos_core.net.vpn_settings import USUAL_VPN_PORT, VpnSettings
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_sdk.overlay.entries import VPN_TOPIC

PSK_PURPOSE = "vpn psk"
"""The label under which the network's pre-shared key is derived from the token."""

_CAP_NET_ADMIN = 12  # linux/capability.h

_log = logging.getLogger(__name__)

_NO_NET_ADMIN = FindingKind("no-net-admin", is_per_machine=True)
_VPN_OVERLAPS_LAN = FindingKind("vpn-overlaps-lan", is_per_machine=True)
_VPN_OVERLAPS_ROUTE = FindingKind("vpn-overlaps-route", is_per_machine=True)
_VPN_HIDES_ROUTE = FindingKind("vpn-hides-route", is_per_machine=True)


def preview_attachment(settings: VpnSettings) -> Attachment:
    """Return the interface and address that Kubernetes would use, without leasing an address."""
    if not (settings.create and settings.use):
        return Attachment()
    return Attachment(settings.interface, str(settings.wanted or f"<an address of {settings.pool}>"), carries_pods=True)


def check_net_admin(root: Path) -> Finding:
    """Check that this process has CAP_NET_ADMIN."""
    try:
        fields = dict(line.partition(":")[::2] for line in (root / "proc/self/status").read_text().splitlines())
        capabilities = int(fields["CapEff"], 16)
    except OSError, KeyError, ValueError:
        capabilities = 0
    if capabilities >> _CAP_NET_ADMIN & 1:
        return Finding("CAP_NET_ADMIN", Severity.OK, "networks can be configured")
    remedy = "run as root (in a container: add the capability NET_ADMIN)"
    return Finding(
        "CAP_NET_ADMIN",
        Severity.WRONG,
        "this process lacks the capability to configure networks (CAP_NET_ADMIN)",
        remedy,
        kind=_NO_NET_ADMIN,
    )


def check_vpn_port(settings: VpnSettings, own_processes: frozenset[str], root: Path) -> Finding:
    """Check that `p2p.vpn.port` is unset, free, or held by one of `own_processes`."""
    remedy = "set another p2p.vpn.port, or 0 for any free one"
    ports = [Port("udp", settings.port, "the VPN", remedy)] if settings.port else []
    return check_ports("VPN port", ports, own_processes, root)


def check_pool(settings: VpnSettings, networks: Iterable[ConnectedNetwork]) -> Iterator[Finding]:
    """Yield a finding if the VPN's address pool overlaps a network that is connected to this machine."""
    network = next((each for each in networks if _blocks_pool(each, settings.pool)), None)
    if settings.create and network is not None:
        message = (
            f"the VPN's addresses {settings.pool} overlap the network {network}, so part of one would be unreachable"
        )
        yield Finding(
            "VPN addresses", Severity.WRONG, message, "set another p2p.vpn.subnet on all nodes", kind=_VPN_OVERLAPS_LAN
        )


def check_routes(settings: VpnSettings, routes: Iterable[netlink.Route]) -> Iterator[Finding]:
    """Yield a finding if the VPN's address pool overlaps a network behind a gateway or another VPN.

    The longest prefix wins, so a wider route only loses the pool's addresses, which it may not use.
    """
    overlapping = (
        route
        for route in routes
        if route.kind == netlink.UNICAST and route.interface not in ("lo", settings.interface)
        if route.destination.version == 4 and route.destination.overlaps(settings.pool)
        if not is_almost_default(route.destination)
        if route.gateway or route.table != netlink.MAIN_TABLE or is_tunnel(route.interface)
    )
    route = max(overlapping, key=lambda each: each.destination.prefixlen, default=None)
    if route is None or not settings.create:
        return
    next_hop = f"via {route.gateway}" if route.gateway else f"on {route.interface}"
    other = f"{route.destination} {next_hop}"
    if is_within(route.destination, settings.pool):
        message = f"the VPN's addresses {settings.pool} overlap the routed network {other}: only one is reachable"
        yield Finding(
            "VPN addresses",
            Severity.WRONG,
            message,
            "set another p2p.vpn.subnet on all nodes",
            kind=_VPN_OVERLAPS_ROUTE,
        )
    else:
        message = f"the VPN's addresses {settings.pool} hide that part of the routed network {other}"
        yield Finding(
            "VPN addresses",
            Severity.NOTE,
            message,
            "if you use the overlapping addresses, set another p2p.vpn.subnet",
            kind=_VPN_HIDES_ROUTE,
        )


def _blocks_pool(network: ConnectedNetwork, pool: Prefix) -> bool:
    """Return True if a network conflicts with the VPN address pool.

    A network behind another tunnel is no conflict if it is larger than the pool.
    """
    if not network.overlaps(pool) or is_almost_default(network.prefix):
        return False
    return is_within(network.prefix, pool) or not is_tunnel(network.interface)


def require_free_pool(settings: VpnSettings, networks: Iterable[ConnectedNetwork]) -> None:
    """Raise NetworkError if the VPN address pool overlaps a directly connected network.

    An overlap with a network behind a gateway only logs a warning.
    """
    for finding in check_pool(settings, networks):
        raise NetworkError(f"{finding.message}. Set another p2p.vpn.subnet, the same on all nodes.")
    for finding in check_routes(settings, netlink.all_routes()):  # refusing would cut a running cluster off
        _log.warning("%s; %s", finding.message, finding.remedy)


async def lease_address(host: NetworkHost, settings: VpnSettings) -> IPv4Address:
    """Lease the address in `env.ADDRESS`, or any free one if `env.DHCP` allows it. Raises NetworkError."""
    try:
        address = await host.lease(settings.pool, settings.wanted)
    except NetworkError as error:
        if settings.wanted is None or not settings.leases:
            raise
        _log.warning(
            "the configured VPN address is not available; leasing a different address, because env.DHCP allows it: %s",
            error,
        )
        return await host.lease(settings.pool)
    if settings.wanted is not None and not settings.leases and address != settings.wanted:
        holder = host.leases(settings.pool).get(settings.wanted)
        raise NetworkError(
            f"the VPN address {settings.wanted} is held by {holder or 'another node'}. "
            'Set another one in p2p.vpn.env.ADDRESS, or allow any free address with env.DHCP: "true".'
        )
    return address


def ports_to_try(host: NetworkHost, settings: VpnSettings) -> tuple[int, ...]:
    """Return the UDP ports for the tunnel, the best first; 0 is any free one. A bridge leaves the usual one free."""
    if settings.port:
        return (settings.port,)
    preferred = (_last_port(host), 0 if host.is_bridge else USUAL_VPN_PORT)
    return (*dict.fromkeys(filter(None, preferred)), 0)


def _last_port(host: NetworkHost) -> int:
    """Return the UDP port that this node last published in the ledger, or 0. Peers expect it after a restart."""
    entry = host.published(VPN_TOPIC).get(host.identity.peer_id, {})
    port = entry.get("port", entry.get("last_port"))
    return port if type(port) is int and 0 < port < 65536 else 0
