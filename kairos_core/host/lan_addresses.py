"""The addresses of this machine in its local networks, without those of containers and tunnels."""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Interface, IPv6Network, ip_address
from pathlib import Path

from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.netlink import InterfaceAddress, interface_addresses
from kairos_core.model import Address, Attachment

_SIOCGIFFLAGS = 0x8913  # linux/sockios.h
_IFF_UP = 1
_LINK_SCOPE = "20"  # /proc/net/if_inet6, fourth column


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
    names = [name for _, name in socket.if_nameindex() if is_lan_interface(name) and _is_up(name)]
    names.sort(key=lambda name: name != preferred)
    found = interface_addresses()
    four = [own for name in names for own in _ipv4([each for each in found if each.interface == name])]
    return four + [address for address in _ipv6() if address.interface in names]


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
    try:
        rows = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
    except OSError:
        return None
    routes = [(int(row[6]), row[0]) for row in rows if len(row) > 7 and row[1] == "00000000" and row[7] == "00000000"]
    return min(routes)[1] if routes else None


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


def _ioctl(request: int, interface: str) -> bytes | None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        try:
            return fcntl.ioctl(handle, request, struct.pack("256s", interface[:15].encode()))
        except OSError:
            return None


def _is_up(interface: str) -> bool:
    answer = _ioctl(_SIOCGIFFLAGS, interface)
    return answer is not None and bool(struct.unpack_from("h", answer, 16)[0] & _IFF_UP)


def _ipv4(found: Sequence[InterfaceAddress]) -> list[LanAddress]:
    """Return the address to use of those that one interface has, if there is any."""
    four = sorted((each for each in found if each.own.version == 4), key=lambda each: each.is_lone)
    return [LanAddress(each.interface, str(each.own.ip), each.own.network) for each in four[:1]]


def _ipv6() -> list[LanAddress]:
    try:
        rows = [line.split() for line in Path("/proc/net/if_inet6").read_text().splitlines()]
    except OSError:
        return []
    found = [(row[5], IPv6Interface((bytes.fromhex(row[0]), int(row[2], 16)))) for row in rows if row[3] != _LINK_SCOPE]
    return [LanAddress(name, str(own.ip), own.network) for name, own in found]
