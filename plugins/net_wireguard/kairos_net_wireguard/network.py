"""The network plugin `wireguard`: leases this node's address, and creates and deletes the WireGuard interface."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from importlib import import_module
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core import Attachment, Finding, Network, NetworkHost, VpnSettings
from kairos_net_wireguard.node import AttachedNode, Place
from kairos_net_wireguard.preflight import examine
from kairos_sdk.firewall.guest_filter import GuestFilter
from kairos_sdk.kernel.sysctls import has_ipv6
from kairos_sdk.overlay.attachment import (
    PSK_PURPOSE,
    check_pool,
    lease_address,
    ports_to_try,
    preview_attachment,
    require_free_pool,
)
from kairos_sdk.overlay.forwarding import want_forwarding
from kairos_sdk.overlay.lan import Lan, read_lan
from kairos_sdk.overlay.ula import ULA_PURPOSE, ula_address, ula_subnet

if TYPE_CHECKING:
    from kairos_net_wireguard.interface import Interface


class WireGuardNetwork(Network):
    """A VPN between all nodes that uses the kernel's WireGuard. Each node leases an address in it."""

    def __init__(self, settings: VpnSettings | None = None) -> None:
        self._settings = settings or VpnSettings()
        self._node: AttachedNode | None = None

    def state(self) -> Mapping[str, Any]:
        """Return the VPN status of this node and its peers (see `report.py`). It is empty while the VPN is down."""
        return self._node.state() if self._node is not None else {}

    def preview(self) -> Attachment:
        return preview_attachment(self._settings)

    def examine(self) -> Sequence[Finding]:
        if self._node is not None:
            return self._node.examine()
        networks = read_lan(self._settings.interface).networks
        return (*examine(self._settings), *check_pool(self._settings, networks))

    async def remove(self, state_directory: Path) -> None:
        await asyncio.to_thread(lambda: _kernel().remove_interfaces(_kernel().owner_of(state_directory)))
        await GuestFilter.remove(state_directory)

    @asynccontextmanager
    async def attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        """Keep the WireGuard interface up. Entering the context may raise NetworkError."""
        settings = self._settings
        if not settings.create:
            if settings.interface in (name for _, name in socket.if_nameindex()):
                await self.remove(host.state_directory)  # `create` may have been true for the previous agent
            yield Attachment()
            return
        lan = read_lan(settings.interface)
        require_free_pool(settings, lan.networks)
        address = await lease_address(host, settings)
        place = _place(host, settings, address, lan)
        with ThreadPoolExecutor(1, "wireguard") as thread:
            in_thread = asyncio.get_running_loop().run_in_executor
            interface = await in_thread(thread, lambda: _interface(host, settings, place))
            want_forwarding(interface.kernel, settings)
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
    """Import the netlink module on first use, because pyroute2 takes 20 MB and only a running VPN needs it."""
    return import_module("kairos_net_wireguard.interface")


def _interface(host: NetworkHost, settings: VpnSettings, place: Place) -> Interface:
    kernel = _kernel()
    addresses: list[IPv4Interface | IPv6Interface] = [IPv4Interface((place.address, settings.pool.prefixlen))]
    if place.ula is not None:
        addresses.append(IPv6Interface((ula_address(place.ula, place.address), place.ula.prefixlen)))
    interface: Interface = kernel.Interface(
        kernel.InterfaceSettings(
            name=settings.interface,
            owner=kernel.owner_of(host.state_directory),
            private_key=host.identity.exchange_key("vpn").private_bytes_raw(),
            ports=ports_to_try(host, settings),
            mtu=place.mtu,
            addresses=tuple(addresses),
        )
    )
    return interface


def _place(host: NetworkHost, settings: VpnSettings, address: IPv4Address, lan: Lan) -> Place:
    ula = ula_subnet(host.secret(ULA_PURPOSE)) if settings.ipv6 and has_ipv6() else None
    mtu = settings.inner_mtu(lan.mtu, has_ipv6_pods=host.has_ipv6_pods)
    return Place(address, ula, mtu, host.secret(PSK_PURPOSE))
