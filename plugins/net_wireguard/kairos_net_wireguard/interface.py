"""Creates and configures the kernel's WireGuard interface through netlink. Imported only while the VPN is running.

pyroute2's `WireGuard` runs its own event loop, so `Interface` must be called from a worker thread. The exceptions are
`is_up`, and `configure` and `set_routes`, which use the reconciler in the agent's event loop.
"""

from __future__ import annotations

import base64
import errno
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface
from pathlib import Path

from pyroute2 import WireGuard
from pyroute2.netlink.exceptions import NetlinkError

from kairos_core import NetworkError, Prefix, netlink
from kairos_net_wireguard.kernel_state import KernelState, PeerChange, peer_attributes, read_state
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredLink, DesiredState
from kairos_sdk.overlay.topology import Ip

KIND = "wireguard"
_MAX_ALIAS = 255  # IFALIASZ - 1, linux/if.h


@dataclass(frozen=True, slots=True)
class InterfaceSettings:
    """The desired settings of the WireGuard interface. The UDP `ports` are tried in order; 0 picks any free port."""

    name: str
    owner: str
    """The interface alias (ip-link(8)). It marks the interface as this agent's, so that a restarted agent reuses it."""
    private_key: bytes = field(repr=False)
    ports: tuple[int, ...]
    mtu: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...]


def owner_of(state_directory: Path) -> str:
    """Return the interface alias (ip-link(8)) that marks an interface as owned by the agent with this directory."""
    return f"kairos {state_directory}"[-_MAX_ALIAS:]


class Interface:
    """This node's WireGuard interface. Every method blocks for a few milliseconds and may raise NetworkError."""

    def __init__(self, settings: InterfaceSettings) -> None:
        self._settings = settings
        self.kernel = KernelReconciler()
        """Maintains the interface's MTU, addresses, up state and routes."""

    def ensure(self) -> KernelState:
        """Create the WireGuard interface, or reuse the one that the previous agent left, and open its UDP port."""
        settings = self._settings
        remove_interfaces(settings.owner, keep=settings.name)
        is_new = _create_if_missing(settings)
        try:
            self._open(is_new=is_new)
        except (NetlinkError, OSError, NetworkError) as error:
            if is_new:
                remove_interfaces(settings.owner)
            if isinstance(error, NetworkError):
                raise
            raise _creation_error(settings.name, error) from error
        return self.read()

    def ensure_up(self) -> KernelState:
        """Return the interface's state, after recreating it if it was deleted."""
        link = netlink.find_interface(self._settings.name)
        return self.read() if link is not None and link.alias == self._settings.owner else self.ensure()

    def configure(self, index: int) -> None:
        """Set the desired MTU and addresses of the WireGuard interface, given its interface index."""
        settings = self._settings
        link = DesiredLink(name=settings.name, index=index, mtu=settings.mtu, addresses=settings.addresses)
        self.kernel.want("interface", DesiredState(links=(link,)))

    def is_up(self) -> bool:
        """Return True if the interface is up and has its IPv4 address."""
        link = netlink.find_interface(self._settings.name)
        return link is not None and link.is_up and self._settings.addresses[0] in (each.own for each in link.addresses)

    def read(self) -> KernelState:
        """Return the interface's port and peers, as the kernel reports them."""
        try:
            with WireGuard() as device:
                return read_state(device.info(self._settings.name))
        except NetlinkError as error:
            raise NetworkError(f"cannot read {self._settings.name}: {os.strerror(error.code)}") from error

    def apply(self, changes: Iterable[PeerChange]) -> None:
        """Apply peer changes to the kernel's interface."""
        with WireGuard() as device:
            for change in changes:
                try:
                    device.set(self._settings.name, peer=peer_attributes(change))
                except NetlinkError as error:
                    key = base64.b64encode(change.key).decode()
                    raise NetworkError(
                        f"the kernel rejected the WireGuard peer {key}: {os.strerror(error.code)}"
                    ) from error

    def gateways(self) -> dict[Prefix, IPv4Address]:
        """Return the gateway of each IPv4 route that other software, such as flannel, added to this interface."""
        routes = (r for r in netlink.routes() if r.interface == self._settings.name and r.destination.prefixlen)
        return {r.destination: r.gateway for r in routes if isinstance(r.gateway, IPv4Address)}

    def set_routes(self, wanted: Mapping[Prefix, Ip | None]) -> dict[Prefix, str]:
        """Make Kairos' routes through the interface match `wanted`. Return the reason for each route that failed.

        Routes of other software are never changed.
        """
        self.kernel.want("routes", DesiredState.of_routes(self._settings.name, wanted))
        return self.kernel.route_failures(self._settings.name)

    def remove(self) -> None:
        """Delete the interface; the kernel deletes its addresses and routes too."""
        remove_interfaces(self._settings.owner)

    def _open(self, *, is_new: bool) -> None:
        """Set the interface's private key and listening port, then bring the interface up, which opens the UDP port."""
        name = self._settings.name
        ports = self._settings.ports
        key = base64.b64encode(clamped(self._settings.private_key)).decode()
        with WireGuard() as device:
            device.set(name, private_key=key)
            port = read_state(device.info(name)).port
            if not is_new and port and (port in ports or 0 in ports):
                ports = (port,)  # keep the port that peers already use
            for number in ports:
                try:
                    device.set(name, listen_port=number)
                    netlink.configure_interface(name, up=True)
                    return
                except (NetlinkError, OSError) as error:
                    if _errno(error) != errno.EADDRINUSE:
                        raise
        raise NetworkError(
            f"cannot listen on UDP port {ports[0]}: it is already in use. "
            "Free the port, or choose another with p2p.vpn.port (0 picks a free port)."
        )


def clamped(key: bytes) -> bytes:
    """Clamp a private key as the kernel does (RFC 7748, section 5).

    Setting an unclamped key would reset all WireGuard sessions.
    """
    return bytes((key[0] & 248, *key[1:31], key[31] & 127 | 64))


def remove_interfaces(owner: str, keep: str = "") -> None:
    """Delete the interfaces whose alias is `owner`, except the one named `keep`. Raises NetworkError."""
    try:
        for each in netlink.interfaces():
            if each.alias == owner and each.name != keep:
                netlink.delete_interface(each.name)
    except OSError as error:
        raise NetworkError(f"cannot delete the WireGuard interface: {error.strerror}") from error


def _create_if_missing(settings: InterfaceSettings) -> bool:
    """Create the interface if it is missing. Return True if it was created, False if the previous agent left it."""
    link = netlink.find_interface(settings.name)
    if link is not None and link.alias != settings.owner:
        raise NetworkError(
            f"cannot create the tunnel {settings.name!r}: an interface with this name already exists. "
            f"Remove it with: ip link delete {settings.name}; or choose another name with p2p.vpn.interface."
        )
    if link is None:
        try:
            netlink.create_interface(settings.name, KIND)
            netlink.configure_interface(settings.name, alias=settings.owner)
        except OSError as error:
            raise _creation_error(settings.name, error) from error
    return link is None


def _errno(error: NetlinkError | OSError) -> int:
    return int(error.errno or 0) if isinstance(error, OSError) else int(error.code)


def _creation_error(name: str, error: NetlinkError | OSError) -> NetworkError:
    code = _errno(error)
    if code == errno.EOPNOTSUPP:
        reason = "this kernel has no WireGuard"
        advice = "Install the distribution's full kernel (Linux 5.6 or later), or set p2p.plugins.networks: [vpn]."
    elif code in (errno.EPERM, errno.EACCES):
        reason = "this process may not configure networks"
        advice = "Run as root or grant CAP_NET_ADMIN, or set p2p.vpn.create: false."
    else:
        reason = os.strerror(code)
        advice = "Set p2p.vpn.create: false to run without a VPN."
    return NetworkError(f"cannot create the tunnel {name!r}: {reason}. {advice}")
