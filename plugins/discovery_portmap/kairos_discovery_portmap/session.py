"""Runs the port mapping client on a UDP socket that is connected to the router, and falls back to UPnP."""

from __future__ import annotations

import asyncio
import hashlib
import math
import time
from random import SystemRandom
from typing import TYPE_CHECKING

from kairos_core import Address, DiscoveryHost, ProtocolError
from kairos_discovery_portmap.client import Client
from kairos_discovery_portmap.gateway import PORT, Gateway, find_gateway, is_private
from kairos_discovery_portmap.messages import InternalPort, Protocol

if TYPE_CHECKING:
    from kairos_discovery_portmap.upnp.mapper import UpnpMapper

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
        self.upnp: UpnpMapper | None = None
        """None until UPnP is needed."""
        self._lost_peers = beacon.lost_peers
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
                await self._update_upnp()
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
                if self.upnp is not None:
                    await self.upnp.release()
            raise
        finally:
            self._transport.close()

    def want(self, port: InternalPort) -> None:
        """Request a router mapping for a port. The mapping is renewed as long as this method is called regularly."""
        if self.client.want(port, time.monotonic()) or (self.upnp is None and self._needs_upnp):
            self._event.set()

    def external(self, port: InternalPort) -> Address | None:
        """Return the external address that the router forwards to a port, or None."""
        if self.upnp is None or self.client.granted:
            return self.client.external(port)
        address = dict(self.upnp.granted).get(port)
        # A 4G router grants mappings although the carrier's NAT is in front of it.
        return None if address is None or is_private(address.host) else address

    @property
    def _needs_upnp(self) -> bool:
        """UPnP costs a process for each renewal, so a network in one LAN does without it."""
        return self.client.has_rested and self._beacon.has_other_sites

    async def _update_upnp(self) -> None:
        if self.upnp is None:
            if not self._needs_upnp:
                return
            from kairos_discovery_portmap.upnp.mapper import UpnpMapper  # noqa: PLC0415 - not loaded in one LAN

            self.upnp = UpnpMapper(self.gateway)
        if self._beacon.lost_peers - self._lost_peers:
            self.upnp.renew_soon()
        self._lost_peers = self._beacon.lost_peers
        await self.upnp.update(self.client.wanted if self._needs_upnp else (), time.monotonic())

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
