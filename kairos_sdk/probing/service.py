"""The interface through which a protocol, such as gossip or a VPN, uses NAT probing."""

from __future__ import annotations

import socket
from abc import ABC, abstractmethod

from kairos_core.model import Address
from kairos_sdk.probing.requests import Request
from kairos_sdk.probing.view import View

__all__ = ["ProbedService"]


class ProbedService(ABC):
    """Exchanges the requests, and uses the paths that a `Prober` finds."""

    name: str
    """For the log."""
    secret: bytes
    """Authenticates the probes. It is the same on all members."""

    @abstractmethod
    async def observe(self, *, is_urgent: bool) -> View | None:
        """Return the current facts, or None if this node cannot probe. Unless `is_urgent`, they may be seconds old."""

    @abstractmethod
    def publish(self, request: Request | None) -> None:
        """Tell the members this node's request, on an authenticated channel. Called after each `observe`."""

    @abstractmethod
    async def outside_of(self, udp: socket.socket) -> Address | None:
        """Return the external address of a socket, if several remote hosts see the same one."""

    @abstractmethod
    def add_path(self, member: bytes, udp: socket.socket, remote: Address) -> None:
        """Take over a socket that is connected to a member at `remote`."""

    def new_socket(self) -> socket.socket:
        """Return an unbound UDP socket that can send to IPv4 addresses. Raises OSError."""
        return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)


def open_socket(service: ProbedService, port: int = 0) -> socket.socket:
    """Return a new non-blocking socket that is bound to a port. Raises OSError."""
    udp = service.new_socket()
    try:
        udp.setblocking(False)
        udp.bind(("", port))
    except OSError:
        udp.close()
        raise
    return udp


def socket_name(udp: socket.socket, host: str, port: int) -> tuple[str, int]:
    """Return an IPv4 destination in the form that the socket's family needs."""
    return f"::ffff:{host}" if udp.family == socket.AF_INET6 else host, port
