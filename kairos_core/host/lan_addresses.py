"""The addresses of this machine in its local networks, without those of containers and tunnels."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address
from pathlib import Path

from kairos_core.host import netlink
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.netlink import interface_addresses
from kairos_core.model import Address, Attachment


@dataclass(frozen=True, slots=True)
class LanAddress:
    """An address of a local network and the interface that has it; `network` is None where it is in none."""

    interface: str
    host: str
    network: IPv4Network | IPv6Network | None = None

    def is_near(self, address: Address) -> bool:
        """Say whether an address is in the network of this one, or has this interface as its scope."""
        host, _, scope = address.host.partition("%")
        try:
            return scope == self.interface or (self.network is not None and ip_address(host) in self.network)
        except ValueError:  # a host name
            return False


def lan_addresses() -> list[LanAddress]:
    """Return this machine's addresses in local networks, the interface of the default route first, IPv4 first.

    Of several IPv4 addresses of one interface it is the first that is in a network: an elastic IP, which this machine
    may hold at the moment, is in none, and may stand before its own.
    """
    preferred = default_interface()
    lan = [each for each in netlink.interfaces() if each.is_up and is_lan_interface(each.name)]
    ipv4, ipv6 = [], []
    for interface in sorted(lan, key=lambda each: each.name != preferred):
        ranked = sorted(interface.addresses, key=lambda a: a.is_lone if a.own.version == 4 else not a.is_stable)
        ipv4 += [each for each in ranked if each.own.version == 4][:1]
        ipv6 += [each for each in ranked if each.own.version == 6 and not each.own.is_link_local]
    return [LanAddress(each.interface, str(each.own.ip), each.own.network) for each in ipv4 + ipv6]


def is_linked(network: Path = Path("/sys/class/net")) -> bool:
    """Say whether an interface that may lead to the LAN has a carrier (cable or Wi-Fi); True where unknown."""
    try:
        names = [interface.name for interface in network.iterdir() if is_lan_interface(interface.name)]
    except OSError:
        return True
    return not names or any(_has_carrier(network / name / "carrier") for name in names)


def _has_carrier(file: Path) -> bool:
    try:
        return file.read_text().strip() != "0"
    except OSError as error:
        return error.errno != errno.EINVAL  # EINVAL: the interface is down


def default_interface() -> str | None:
    """Return the interface of the IPv4 default route with the lowest metric."""
    return next((route.interface for route in netlink.default_routes(4)), None)


def lan_attachment(towards: Iterable[Address] = ()) -> Attachment:
    """Return the attachment of a node without VPN: by the first interface that leads to a peer, else by the first.

    `towards` are addresses where peers may be. Those in a network of ours count before those behind a router: the
    default route leads everywhere, and to no peer where it is the NAT of a virtual machine. Our own addresses among
    them do not count: with VirtualBox each machine has 10.0.2.15 on its first interface.

    Always the first address of the interface is taken, whichever one leads to the peer: Kubernetes restarts when the
    address changes.
    """
    addresses = lan_addresses()
    ours = {address.host for address in addresses}
    others = [address for address in towards if address.host not in ours]
    used = {mine.interface for mine in addresses if any(mine.is_near(other) for other in others)}
    if not used:
        sources = {_source_of_route(address) for address in others}
        used = {address.interface for address in addresses if address.host in sources}
    for address in addresses:
        if address.interface in used or not used:
            return Attachment(interface=address.interface, node_ip=address.host)
    return Attachment()


def attachment_of(host: str) -> Attachment:
    """Return the attachment by an address of this machine on any interface; empty where no interface has it."""
    found = (each.interface for each in interface_addresses() if str(each.own.ip) == host)
    return next((Attachment(interface, host) for interface in found), Attachment())


def lan_attachment_of(host: str) -> Attachment:
    """Return the attachment by an address of a LAN that this machine has; empty for an elastic IP that it holds."""
    usual = {address.host for address in lan_addresses()}
    for each in interface_addresses():
        is_own = host in usual or not each.is_lone
        if str(each.own.ip) == host and is_own and is_lan_interface(each.interface):
            return Attachment(each.interface, host)
    return Attachment()


def _source_of_route(towards: Address) -> str | None:
    family = socket.AF_INET6 if towards.is_ipv6 else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((towards.host, towards.port))  # chooses a route; sends nothing
            return str(probe.getsockname()[0])
        except OSError:
            return None
