"""Creates and configures the kernel's WireGuard interface, by netlink. Imported only while a node is attached.

pyroute2 takes 20 MB and a third of a second to import. Its calls wait for the kernel, so a thread makes them.
"""

from __future__ import annotations

import base64
import errno
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface
from pathlib import Path
from typing import Any

from pyroute2 import IPRoute, WireGuard
from pyroute2.netlink.exceptions import NetlinkError

from kairos_core import NetworkError, Prefix
from kairos_core.overlay.topology import Ip
from kairos_net_wireguard.kernel_state import KernelState, PeerChange
from kairos_net_wireguard.links import (
    change_route,
    find_link,
    gateways_of,
    reason_of,
    remove_owned,
    routes_of,
    set_addresses,
)
from kairos_net_wireguard.messages import peer_attributes, read_state

KIND = "wireguard"
_MAX_ALIAS = 255  # IFALIASZ - 1, linux/if.h
_IFF_UP = 1


@dataclass(frozen=True, slots=True)
class InterfaceSettings:
    """The wanted interface. `ports` are tried in their order; 0 takes any free one."""

    name: str
    owner: str
    """Marks the interface as this agent's (its alias, see ip-link(8)), so that the next agent takes it over."""
    private_key: bytes = field(repr=False)
    ports: tuple[int, ...]
    mtu: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...]


def owner_of(state_directory: Path) -> str:
    """Return the alias of the interfaces that belong to the agent with this state directory."""
    return f"kairos {state_directory}"[-_MAX_ALIAS:]


class Interface:
    """The WireGuard interface of this node. All methods block for some milliseconds, and raise NetworkError."""

    def __init__(self, settings: InterfaceSettings) -> None:
        self._settings = settings

    def ensure(self) -> KernelState:
        """Make the interface what the settings say: create it, or take over that of the agent before."""
        settings = self._settings
        with IPRoute() as links:
            remove_owned(links, settings.owner, keep=settings.name)
            index = _find(links, settings)
            is_new = index is None
            if index is None:
                index = _create(links, settings)
            try:
                links.link("set", index=index, mtu=settings.mtu)
                set_addresses(links, index, settings.addresses)
                self._open(links, index, is_new=is_new)
            except (NetlinkError, NetworkError) as error:
                if is_new:
                    links.link("del", index=index)
                if isinstance(error, NetworkError):
                    raise
                raise NetworkError(_trouble(settings.name, error)) from error
        return self.read()

    def ensure_up(self) -> KernelState:
        """Return the interface as the kernel has it; mend it when somebody has deleted it or taken it down."""
        with IPRoute() as links:
            link = find_link(links, self._settings.name)
        return self.read() if link is not None and link["flags"] & _IFF_UP else self.ensure()

    def read(self) -> KernelState:
        """Return the interface as the kernel has it."""
        try:
            with WireGuard() as device:
                return read_state(device.info(self._settings.name))
        except NetlinkError as error:
            raise NetworkError(f"the interface {self._settings.name} cannot be read: {reason_of(error)}") from error

    def apply(self, changes: Iterable[PeerChange]) -> None:
        """Tell the kernel of changed peers."""
        with WireGuard() as device:
            for change in changes:
                try:
                    device.set(self._settings.name, peer=peer_attributes(change))
                except NetlinkError as error:
                    key = base64.b64encode(change.key).decode()
                    raise NetworkError(f"the kernel refuses the peer {key}: {reason_of(error)}") from error

    def gateways(self) -> dict[Prefix, IPv4Address]:
        """Return the node to which other programs route each network through the interface."""
        with IPRoute() as links:
            link = find_link(links, self._settings.name)
            return dict(gateways_of(links, int(link["index"]))) if link is not None else {}

    def set_routes(self, wanted: Mapping[Prefix, Ip | None]) -> dict[Prefix, str]:
        """Make Kairos' routes through the interface the wanted ones; return why a route cannot be made.

        Routes of other programs are never changed.
        """
        with IPRoute() as links:
            link = find_link(links, self._settings.name)
            if link is None:
                return {}
            index = int(link["index"])
            present = dict(routes_of(links, index))
            for prefix in present.keys() - wanted.keys():
                change_route(links, "del", prefix, index)
            failed = {
                prefix: change_route(links, "replace" if prefix in present else "add", prefix, index, source)
                for prefix, source in wanted.items() - present.items()
            }
        return {prefix: reason for prefix, reason in failed.items() if reason}

    def remove(self) -> None:
        """Delete the interface; the kernel deletes its addresses and routes too."""
        remove_interfaces(self._settings.owner)

    def _open(self, links: Any, index: int, *, is_new: bool) -> None:
        """Set key and port, and bring the interface up, which opens the UDP port."""
        name, ports = self._settings.name, self._settings.ports
        key = base64.b64encode(clamped(self._settings.private_key)).decode()
        with WireGuard() as device:
            device.set(name, private_key=key)
            port = read_state(device.info(name)).port
            if not is_new and port and (port in ports or 0 in ports):
                ports = (port,)  # peers know it
            for number in ports:
                try:
                    device.set(name, listen_port=number)
                    links.link("set", index=index, state="up")
                    return
                except NetlinkError as error:
                    if error.code != errno.EADDRINUSE:
                        raise
        raise NetworkError(
            f"cannot listen on UDP port {ports[0]}: another program has it. "
            "Free the port, or choose another with p2p.vpn.port (0 takes a free one)."
        )


def clamped(key: bytes) -> bytes:
    """Return a private key as the kernel keeps it (RFC 7748, section 5): given another one, it drops all sessions."""
    return bytes((key[0] & 248, *key[1:31], key[31] & 127 | 64))


def remove_interfaces(owner: str) -> None:
    """Delete all interfaces that belong to an agent; do nothing when there are none. Raises NetworkError."""
    try:
        with IPRoute() as links:
            remove_owned(links, owner)
    except NetlinkError as error:
        raise NetworkError(f"cannot delete the WireGuard interface: {reason_of(error)}") from error


def _find(links: Any, settings: InterfaceSettings) -> int | None:
    """Return the index of the interface that the agent before has left; None when there is none of this name."""
    link = find_link(links, settings.name)
    if link is not None and link.get_attr("IFLA_IFALIAS") != settings.owner:
        raise NetworkError(
            f"cannot create the tunnel {settings.name!r}: another program has an interface of this name. "
            f"Remove it with: ip link delete {settings.name}; or choose another name with p2p.vpn.interface."
        )
    return int(link["index"]) if link is not None else None


def _create(links: Any, settings: InterfaceSettings) -> int:
    try:
        links.link("add", ifname=settings.name, kind=KIND)
        (index,) = links.link_lookup(ifname=settings.name)
        links.link("set", index=index, ifalias=settings.owner)
    except NetlinkError as error:
        raise NetworkError(_trouble(settings.name, error)) from error
    return int(index)


def _trouble(name: str, error: NetlinkError) -> str:
    if error.code == errno.EOPNOTSUPP:
        reason = "this kernel has no WireGuard"
        advice = "Install the distribution's full kernel (Linux 5.6 or later), or set p2p.plugins.networks: [vpn]."
    elif error.code in (errno.EPERM, errno.EACCES):
        reason = "this process may not configure networks"
        advice = "Run as root or grant CAP_NET_ADMIN, or set p2p.vpn.create: false."
    else:
        reason, advice = reason_of(error), "Set p2p.vpn.create: false to do without."
    return f"cannot create the tunnel {name!r}: {reason}. {advice}"
