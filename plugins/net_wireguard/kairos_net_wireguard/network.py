"""The network `wireguard`: leases this node's address, and enters and leaves the VPN by the kernel's WireGuard."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from importlib import import_module
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface, IPv6Network
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core import Attachment, Finding, GuestFilter, Network, NetworkError, NetworkHost, Severity, VpnSettings
from kairos_net_wireguard.entries import VPN_TOPIC
from kairos_net_wireguard.host import Lan, ensure_forwarding, has_ipv6, read_lan
from kairos_net_wireguard.node import PSK_PURPOSE, AttachedNode, Place
from kairos_net_wireguard.preflight import examine

if TYPE_CHECKING:
    from kairos_net_wireguard.interface import Interface

ULA_PURPOSE = "vpn ula"
"""The label of the secret whose first 40 bits are in the prefix of all IPv6 addresses in the VPN (RFC 4193)."""

_log = logging.getLogger(__name__)


class WireGuardNetwork(Network):
    """The VPN between all nodes by the kernel's own WireGuard. Each node leases an address in it."""

    def __init__(self, settings: VpnSettings | None = None) -> None:
        self._settings = settings or VpnSettings()
        self._node: AttachedNode | None = None

    def state(self) -> Mapping[str, Any]:
        """Return the report on this node and its peers (`report.py`); empty while the node is not attached."""
        return self._node.state() if self._node is not None else {}

    def preview(self) -> Attachment:
        settings = self._settings
        if not (settings.create and settings.use):
            return Attachment()
        address = str(settings.wanted or f"<an address of {settings.pool}>")
        return Attachment(settings.interface, address, carries_pods=True)

    def examine(self) -> Sequence[Finding]:
        if self._node is not None:
            return self._node.examine()
        findings = list(examine(self._settings))
        overlap = next(_overlaps(self._settings, read_lan(self._settings.interface)), "")
        if self._settings.create and overlap:
            remedy = "set another p2p.vpn.subnet on all nodes"
            findings.append(Finding("VPN addresses", Severity.WRONG, overlap, remedy))
        return tuple(findings)

    def attach(self, host: NetworkHost) -> AbstractAsyncContextManager[Attachment]:
        """Bring the interface up on entry and take it down on exit. Raises NetworkError on entry."""
        return self._attach(host)

    async def remove(self, state_directory: Path) -> None:
        await asyncio.to_thread(lambda: _kernel().remove_interfaces(_kernel().owner_of(state_directory)))
        await GuestFilter.remove(state_directory)

    @asynccontextmanager
    async def _attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        settings = self._settings
        if not settings.create:
            if settings.interface in (name for _, name in socket.if_nameindex()):
                await self.remove(host.state_directory)  # perhaps it was true when the agent before started
            yield Attachment()
            return
        lan = read_lan(settings.interface)
        for overlap in _overlaps(settings, lan):
            raise NetworkError(f"{overlap}. Set another p2p.vpn.subnet, the same on all nodes.")
        address = await _lease(host, settings)
        ensure_forwarding(settings.routes, enable=settings.forward)
        place = _place(host, settings, address, lan)
        with ThreadPoolExecutor(1, "wireguard") as thread:
            in_thread = asyncio.get_running_loop().run_in_executor
            interface = await in_thread(thread, lambda: _interface(host, settings, place))
            node = AttachedNode(host, settings, place, interface, thread)
            try:
                async with node.running():
                    self._node = node
                    attachment = Attachment(settings.interface, str(address), made=node.made, carries_pods=True)
                    yield attachment if settings.use else Attachment()
            finally:
                self._node = None
                if not host.is_needed:
                    await in_thread(thread, interface.remove)
                    await GuestFilter.remove(host.state_directory)


def _kernel() -> Any:
    """Import the module that talks with the kernel: its library takes 20 MB, which only an attached node needs."""
    return import_module("kairos_net_wireguard.interface")


def _interface(host: NetworkHost, settings: VpnSettings, place: Place) -> Interface:
    kernel = _kernel()
    addresses: list[IPv4Interface | IPv6Interface] = [IPv4Interface((place.address, settings.pool.prefixlen))]
    if place.ula is not None:
        addresses.append(IPv6Interface((place.ula.network_address + int(place.address), place.ula.prefixlen)))
    interface: Interface = kernel.Interface(
        kernel.InterfaceSettings(
            name=settings.interface,
            owner=kernel.owner_of(host.state_directory),
            private_key=host.identity.exchange_key("vpn").private_bytes_raw(),
            ports=(settings.port,) if settings.port else tuple(dict.fromkeys((_last_port(host), 0))),
            mtu=place.mtu,
            addresses=tuple(addresses),
        )
    )
    return interface


def _place(host: NetworkHost, settings: VpnSettings, address: IPv4Address, lan: Lan) -> Place:
    ula = None
    if settings.ipv6 and has_ipv6():
        ula = IPv6Network((b"\xfd" + host.secret(ULA_PURPOSE)[:5] + bytes(10), 64))
    return Place(address, ula, settings.inner_mtu(lan.mtu), host.secret(PSK_PURPOSE))


def _last_port(host: NetworkHost) -> int:
    """Return the UDP port that this node last had, from its ledger entry, so that peers find it there again; else 0."""
    entry = host.published(VPN_TOPIC).get(host.identity.peer_id, {})
    port = entry.get("port", entry.get("last_port"))
    return port if type(port) is int and 0 < port < 65536 else 0


def _overlaps(settings: VpnSettings, lan: Lan) -> Iterator[str]:
    """Yield each network of this machine that the VPN's pool overlaps: part of either could not be reached."""
    for network, interface in lan.networks.items():
        if network.version == 4 and network.overlaps(settings.pool):
            yield f"the VPN's addresses {settings.pool} overlap {network} of {interface}, so one would hide the other"


async def _lease(host: NetworkHost, settings: VpnSettings) -> IPv4Address:
    """Lease the address that the operator wants, or any other where `env.DHCP` allows it. Raises NetworkError."""
    try:
        address = await host.lease(settings.pool, settings.wanted)
    except NetworkError as error:
        if settings.wanted is None or not settings.leases:
            raise
        _log.warning("taking another address, as env.DHCP allows: %s", error)
        return await host.lease(settings.pool)
    if address != settings.wanted and not settings.leases:
        holder = host.leases(settings.pool).get(settings.wanted) if settings.wanted is not None else None
        raise NetworkError(
            f"the VPN address {settings.wanted} is held by {holder or 'another node'}. "
            'Set another one in p2p.vpn.env.ADDRESS, or take any free one with env.DHCP: "true".'
        )
    return address
