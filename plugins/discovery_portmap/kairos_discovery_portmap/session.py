"""Runs the port mapping client on a UDP socket that is connected to the router."""

from __future__ import annotations

import asyncio
import hashlib
import math
import time
from random import SystemRandom

from kairos_core import DiscoveryHost, ProtocolError
from kairos_discovery_portmap.client import Client
from kairos_discovery_portmap.gateway import PORT, Gateway, find_gateway
from kairos_discovery_portmap.messages import InternalPort, Protocol

LOOK = 30.0
"""Seconds between checks of the default gateway. A lower value detects a move to another network sooner."""


class Session(asyncio.DatagramProtocol):
    """The port mapping session with one router. It ends when the default gateway changes."""

    def __init__(self, gateway: Gateway, beacon: DiscoveryHost) -> None:
        self.gateway = gateway
        self._beacon = beacon
        secret = beacon.secret("portmap")
        me = str(beacon.me)

        def nonce(port: InternalPort) -> bytes:
            return hashlib.blake2b(f"{me} {port}".encode(), key=secret, digest_size=12).digest()

        self.client = Client(gateway.own, nonce, SystemRandom())
        self._event = asyncio.Event()
        self._transport: asyncio.DatagramTransport | None = None

    async def run(self) -> None:
        """Maintain the mappings until the default gateway changes. Raises OSError."""
        for protocol in Protocol:
            self.client.want(InternalPort(protocol, self._beacon.port), math.inf)
        to = (self.gateway.address, PORT)
        self._transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: self, remote_addr=to)
        try:
            while find_gateway() == self.gateway:
                self._event.clear()
                self.client.handle_timer(time.monotonic())
                self._flush()
                wait = min(max(self.client.next_timer() - time.monotonic(), 0.0), LOOK)
                try:
                    async with asyncio.timeout(wait):
                        await self._event.wait()
                except TimeoutError:
                    continue
        except asyncio.CancelledError:  # not after a gateway change: another host may have the old address
            if not self._beacon.is_needed:
                self.client.release()
                self._flush()
            raise
        finally:
            self._transport.close()

    def want(self, port: InternalPort) -> None:
        """Request a router mapping for a port. The mapping is renewed as long as this method is called regularly."""
        if self.client.want(port, time.monotonic()):
            self._event.set()

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Process a datagram. The socket is connected, so it comes from the router's address."""
        try:
            self.client.receive(data, time.monotonic())
        except ProtocolError as error:
            self._beacon.dropped(error.drop)
        self._event.set()

    def error_received(self, exc: Exception) -> None:
        """Back off when ICMP reports that the router's port is closed."""
        self.client.rest(time.monotonic())
        self._event.set()

    def _flush(self) -> None:
        if self._transport is not None:
            for datagram in self.client.datagrams_to_send():
                self._transport.sendto(datagram)
