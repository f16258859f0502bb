"""The listener's socket: opens ports in this site's NAT, and answers the probes that get through."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from contextlib import suppress
from typing import Any

from kairos_core.model import Address
from kairos_sdk.probing import wire
from kairos_sdk.probing.requests import Offer
from kairos_sdk.probing.schedule import Opening
from kairos_sdk.probing.service import ProbedService, open_socket, socket_name
from kairos_sdk.probing.ttl import find_ttl
from kairos_sdk.probing.wire import Step

logger = logging.getLogger(__name__)

BATCH = 32
BATCH_PAUSE = 0.02
"""Seconds after each BATCH of datagrams. A small router may drop a longer burst."""

QUERIES = 3
"""Queries for the external port. If all fail, the listener assumes that the NAT keeps the local port."""


class Listener:
    """Carries out one `Opening` for the node at the external address `host`. Raises OSError."""

    def __init__(self, service: ProbedService, opening: Opening, host: str) -> None:
        self.opening = opening
        self._service = service
        self._udp = open_socket(service)
        self._address = Address(host, self._udp.getsockname()[1])
        self._ttl = 0
        self._rounds = 0
        self._accepted: dict[int, bytes] = {}  # the dialer at each source port

    @property
    def offer(self) -> Offer | None:
        """None until the ports are open. An earlier probe could occupy its port in this site's router."""
        return Offer(self.opening.target, self._address.port) if self._rounds else None

    async def open_ports(self) -> None:
        """Send the round that is due, if any. Raises OSError."""
        if self._rounds == self.opening.rounds:
            return
        if not self._ttl:
            self._ttl = await find_ttl(self.opening.target)
            await self._find_address()
            asyncio.get_running_loop().add_reader(self._udp, self._receive)
            logger.info(
                "NAT probing (%s): listening for %s, TTL %d", self._service.name, self.opening.target, self._ttl
            )
        self._rounds = self.opening.rounds
        ports = wire.opened_ports(self._address.port)
        for first in range(0, len(ports), BATCH):
            self._send_expiring(ports[first : first + BATCH])
            await asyncio.sleep(BATCH_PAUSE)

    def close(self) -> None:
        if self._udp.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._udp)
            self._udp.close()

    async def _find_address(self) -> None:
        for _ in range(QUERIES):
            if seen := await self._service.outside_of(self._udp):
                self._address = Address(self._address.host, seen.port)
                return

    def _send_expiring(self, ports: range) -> None:
        udp = self._udp
        usual = udp.getsockopt(socket.IPPROTO_IP, socket.IP_TTL)
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, self._ttl)
        for port in ports:
            with suppress(OSError):
                udp.sendto(b"\0", socket_name(udp, self.opening.target, port))
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, usual)

    def _receive(self) -> None:
        with suppress(OSError):  # the dialer tries again
            data, source = self._udp.recvfrom(wire.SIZE + 1)
            if source[0].removeprefix("::ffff:") == self.opening.target:
                self._answer(data, source)

    def _answer(self, data: bytes, source: tuple[Any, ...]) -> None:
        secret = self._service.secret
        port = source[1]
        match wire.decode(secret, data, self._address):
            case Step.PROBE, dialer:
                self._accepted[port] = dialer
                self._udp.sendto(wire.encode(secret, Step.ACCEPT, dialer, self._address), source)
            case Step.CONFIRM, dialer if self._accepted.pop(port, None) == dialer:
                self.opening.has_path = True
                remote = Address(self.opening.target, port)
                logger.info("NAT probing found a path to %s (%s)", remote, self._service.name)
                self._service.add_path(dialer, self._connect(source), remote)

    def _connect(self, source: tuple[Any, ...]) -> socket.socket:
        """Return a socket on the same port that receives only one dialer's datagrams. Raises OSError."""
        if sys.platform == "win32":  # without SO_REUSEPORT, an attempt serves only one dialer
            self._udp.connect(source)
            asyncio.get_running_loop().remove_reader(self._udp)
            return socket.socket(fileno=self._udp.detach())
        udp = self._service.new_socket()
        try:
            for each in (self._udp, udp):
                each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            udp.bind(self._udp.getsockname())
            udp.connect(source)
        except OSError:
            udp.close()
            raise
        return udp
