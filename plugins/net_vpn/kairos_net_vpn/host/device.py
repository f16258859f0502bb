"""Creates the data plane's UDP socket and TUN device; the MTU is chosen by `kairos_core.VpnSettings.inner_mtu`.

Source: linux/if_tun.h.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct
import sys
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Interface

from kairos_core import NetworkError, netlink
from kairos_core.host.fingerprint import boot_id
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredLink, DesiredState

if sys.platform == "linux":  # the plugin loads on every system
    import fcntl

_CLONE = "/dev/net/tun"

# Source: linux/if_tun.h.
_TUNSETIFF = 0x400454CA
_TUNSETPERSIST = 0x400454CB
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000
_IFF_VNET_HDR = 0x4000
_IFF_TUN_EXCL = 0x8000

_NO_GENERATED_ADDRESS = "1"  # IN6_ADDR_GEN_MODE_NONE, linux/if_link.h

# Sources: asm-generic/socket.h, linux/in.h and linux/in6.h.
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_IP_MTU_DISCOVER = 10
_IPV6_MTU_DISCOVER = 23
_PMTUDISC_DONT = 0

SOCKET_BUFFER = 8 << 20
"""Size in bytes of each UDP socket buffer: 60 ms of a saturated gigabit link, for when the data plane is not scheduled.
A larger buffer loses fewer datagrams in a burst, but delays them more."""

_log = logging.getLogger(__name__)


class TunDevice:
    """A TUN device with an IPv4 and an IPv6 address. The kernel deletes it when the last process closes it.

    That also deletes flannel's interface and the routes to pods, which nothing recreates. To prevent this, the device
    can be made persistent: it then stays, without a carrier, while no process has it open.
    """

    def __init__(  # noqa: PLR0913 - the options are keywords
        self,
        name: str,
        address: IPv4Interface,
        mtu: int,
        ipv6: IPv6Interface | None = None,
        *,
        vnet: bool = True,
        kernel: KernelReconciler | None = None,
    ) -> None:
        self.kernel = kernel or KernelReconciler()
        """Maintains the device's MTU, addresses and up state."""
        self.name = name
        self.address = address
        self._is_persistent = False
        self.may_exist = False
        """Whether the previous agent may have left a persistent device. If so, `ensure` reuses it unless it is in use.
        """
        self.ipv6 = ipv6
        """The IPv6 address; None if IPv6 is off or the kernel rejected the address."""
        self._vnet = vnet
        self._mtu = mtu
        self._descriptor = -1
        self._index = 0

    @property
    def made(self) -> str:
        """Return an ID that differs each time the TUN device is recreated: the boot ID and the interface index."""
        return f"{boot_id()}.{self._index}"

    def ensure(self) -> int:
        """Return the device's descriptor, creating the device if it does not exist or was deleted.

        Raises NetworkError.
        """
        if self._descriptor >= 0 and self._exists():
            return self._descriptor
        self.close()
        self._descriptor = open_tun(self.name, vnet=self._vnet, may_exist=self.may_exist)
        self.may_exist = False
        try:
            fcntl.ioctl(self._descriptor, _TUNSETPERSIST, int(self._is_persistent))
            self._index = socket.if_nametoindex(self.name)
            self._configure()
        except OSError as error:
            self.remove()
            raise NetworkError(
                f"cannot give the tunnel {self.name!r} the address {self.address}: {error.strerror}. "
                "Grant CAP_NET_ADMIN, or set p2p.vpn.create: false."
            ) from error
        return self._descriptor

    def adopt(self, descriptor: int) -> None:
        """Take over the TUN device of the previous agent process. The device keeps its addresses and routes."""
        self.close()
        self._descriptor = descriptor
        with suppress(OSError):  # already deleted: `ensure` will recreate it
            fcntl.ioctl(descriptor, _TUNSETPERSIST, int(self._is_persistent))
            self._index = socket.if_nametoindex(self.name)
            self._configure()

    def set_persistent(self, persistent: bool) -> None:
        """Set whether the kernel keeps the device when no process has it open (TUNSETPERSIST)."""
        if persistent != self._is_persistent:
            self._is_persistent = persistent
            if self._descriptor >= 0:
                with suppress(OSError):  # the device was deleted
                    fcntl.ioctl(self._descriptor, _TUNSETPERSIST, int(persistent))

    def _configure(self) -> None:
        """Set the TUN device's MTU and IP addresses. Raises OSError if the device does not get its IPv4 address."""
        addresses = (self.address, self.ipv6) if self.ipv6 else (self.address,)
        link = DesiredLink(name=self.name, index=self._index, mtu=self._mtu, addresses=addresses)
        # Otherwise the kernel adds a link-local address and sends IPv6 router solicitations through the tunnel.
        mode = f"net/ipv6/conf/{self.name}/addr_gen_mode"
        sysctls = {mode: _NO_GENERATED_ADDRESS} if os.access(f"/proc/sys/{mode}", os.W_OK) else {}
        self.kernel.want("device", DesiredState(links=(link,), sysctls=sysctls))
        present = [each.own for each in netlink.interface_addresses() if each.interface == self.name]
        if self.address not in present:
            raise OSError(errno.EINVAL, next(iter(self.kernel.failures.values()), "the device was deleted"))
        if self.ipv6 is not None and self.ipv6 not in present:
            _log.warning("cannot enable IPv6 on the tunnel %s, so it carries only IPv4", self.name)
            self.ipv6 = None
            self._configure()

    def remove(self) -> None:
        """Close the device and let the kernel delete it, with its routes, once the data plane has closed it too."""
        self.set_persistent(False)
        self.close()

    def close(self) -> None:
        """Close the agent's descriptor of the device."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _exists(self) -> bool:
        try:
            return socket.if_nametoindex(self.name) == self._index
        except OSError:
            return False


def open_tun(name: str, *, vnet: bool = True, may_exist: bool = False) -> int:
    """Create a TUN device and return its descriptor. If `vnet` is set, frames have the virtio header for offloads.

    With `may_exist` an existing device of this name is opened, if no process holds it. Raises NetworkError.
    """
    try:
        descriptor = os.open(_CLONE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as error:
        raise _creation_error(name, error) from error
    flags = _IFF_TUN | _IFF_NO_PI | _IFF_VNET_HDR * vnet | _IFF_TUN_EXCL * (not may_exist)
    request = struct.pack("16sH22x", name.encode(), flags)
    try:
        fcntl.ioctl(descriptor, _TUNSETIFF, request)
    except OSError as error:
        os.close(descriptor)
        raise _creation_error(name, error) from error
    return descriptor


def remove_leftover(name: str) -> None:
    """Delete an earlier agent's persistent TUN device, if it exists and no process has it open."""
    if name not in (each for _, each in socket.if_nameindex()):
        return
    with suppress(NetworkError, OSError):  # the interface is in use, or is not a TUN device
        descriptor = open_tun(name, may_exist=True)
        try:
            fcntl.ioctl(descriptor, _TUNSETPERSIST, 0)
        finally:
            os.close(descriptor)


def _creation_error(name: str, error: OSError) -> NetworkError:
    if error.errno in (errno.EBUSY, errno.EEXIST, errno.EINVAL):
        reason = (
            "an interface of this name exists; is another kairos running, or was one killed within the last minute? "
        )
        advice = f"Remove it with: ip link delete {name}; or choose another name with p2p.vpn.interface."
    elif error.errno in (errno.EACCES, errno.EPERM):
        reason = f"{_CLONE} is not writable. "
        advice = "Run as root or grant CAP_NET_ADMIN, or set p2p.vpn.create: false."
    elif error.errno in (errno.ENOENT, errno.ENODEV, errno.ENXIO):
        reason = f"{_CLONE} does not exist. "
        advice = "Load it with: modprobe tun (a container needs it passed in), or set p2p.vpn.create: false."
    else:
        reason = f"{error.strerror}. "
        advice = "Set p2p.vpn.create: false to run without a VPN."
    return NetworkError(f"cannot create the tunnel {name!r}: {reason}{advice}")


def open_udp(ports: tuple[int, ...]) -> socket.socket:
    """Open the data plane's UDP socket, for IPv6 and IPv4 where the kernel has both.

    It gets the first of `ports` that is free. Raises NetworkError.
    """
    last: OSError | None = None
    for number in ports:
        for family in (socket.AF_INET6, socket.AF_INET):
            try:
                return _bind(family, number)
            except OSError as error:
                last = error
    reason = last.strerror if last else "no address family"
    raise NetworkError(
        f"cannot listen on UDP port {ports[0]}: {reason}. "
        "Free the port, or choose another with p2p.vpn.port (0 picks a free port)."
    ) from last


def _bind(family: socket.AddressFamily, port: int) -> socket.socket:
    udp = new_udp(family)
    try:
        udp.bind(("", port))
    except OSError:
        udp.close()
        raise
    return udp


def new_udp(family: socket.AddressFamily) -> socket.socket:
    """Return an unbound UDP socket with the options that the data plane needs. Raises OSError."""
    udp = socket.socket(family, socket.SOCK_DGRAM)
    try:
        if family == socket.AF_INET6:
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            udp.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_DONT)
        # Without the DF bit, routers fragment a datagram that is larger than their link; with it, they drop it.
        udp.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_DONT)
        _set_buffers(udp)
    except OSError:
        udp.close()
        raise
    return udp


def _set_buffers(udp: socket.socket) -> None:
    for forced, asked in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            udp.setsockopt(socket.SOL_SOCKET, forced, SOCKET_BUFFER)
        except PermissionError:
            udp.setsockopt(socket.SOL_SOCKET, asked, SOCKET_BUFFER)
