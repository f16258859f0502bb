"""The transport `tls`: streams over TLS 1.3, mutually authenticated by the token, and datagrams over UDP."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import TYPE_CHECKING

from kairos_core import Address, Stream, Transport, TransportError, TransportHost
from kairos_transport_tls.admission import Admission
from kairos_transport_tls.contexts import Contexts
from kairos_transport_tls.datagrams import DatagramSockets
from kairos_transport_tls.dialer import Dialer
from kairos_transport_tls.settings import TlsSettings
from kairos_transport_tls.sockets import bind
from kairos_transport_tls.splice import splice

if TYPE_CHECKING:
    from kairos_transport_tls.reliable_udp.endpoint import UdpEndpoint


class TlsTransport(Transport):
    """A transport that carries TLS 1.3 streams and UDP datagrams on one port number. It can be started only once."""

    can_relay = True
    can_add_paths = True

    def __init__(self, settings: TlsSettings | None = None) -> None:
        self._settings = settings or TlsSettings()
        self._datagrams: DatagramSockets | None = None
        self._dialer: Dialer | None = None
        self._admission: Admission | None = None
        self._endpoint: UdpEndpoint | None = None

    async def start(self, host: TransportHost) -> int:
        if self._admission is not None:
            raise TransportError("the transport was already started. Create a new one")
        sockets = bind(self._settings)
        contexts = Contexts(host)
        self._host = host
        self._datagrams = DatagramSockets(
            sockets.udp, host, lambda data, source: self._reliable_udp().receive(data, source)
        )
        self._dialer = Dialer(host, contexts, self._reliable_udp)
        self._admission = Admission(host, contexts)
        self._admission.listen(sockets.tcp)
        return sockets.port

    def _reliable_udp(self) -> UdpEndpoint:
        if self._endpoint is None:
            assert self._datagrams is not None
            assert self._admission is not None
            from kairos_transport_tls.reliable_udp.endpoint import UdpEndpoint  # noqa: PLC0415 - most nodes never need it

            self._endpoint = UdpEndpoint(self._host, self._datagrams.send, self._admission.admit)
        return self._endpoint

    def send(self, datagram: bytes, destination: Address) -> None:
        if self._datagrams is not None:
            self._datagrams.send(datagram, destination)

    def add_path(self, udp: socket.socket, remote: Address) -> Callable[[], None]:
        if self._datagrams is None:
            raise TransportError(f"cannot add a path to {remote}: the transport is not running. Start it first")
        return self._datagrams.add_path(udp, remote)

    async def connect(self, address: Address) -> Stream:
        return await self._running_dialer(address).connect(address)

    async def connect_through(self, carrier: Stream) -> Stream:
        return await self._running_dialer(carrier.address).connect_through(carrier)

    async def relay_stream(self, carrier: Stream, address: Address) -> None:
        # Never TCP: with a false address, a member could then talk to any server that this machine reaches.
        try:
            connection, _ = await self._reliable_udp().open([address])
        except TimeoutError:
            raise TransportError(f"cannot relay a stream to {address}: no answer over UDP") from None
        await splice(carrier, connection)

    def _running_dialer(self, address: Address) -> Dialer:
        if self._dialer is None:
            raise TransportError(f"cannot reach {address}: the transport is not running. Start it first")
        return self._dialer

    async def close(self) -> None:
        dialer = self._dialer
        self._dialer = None
        if dialer is not None:
            await dialer.close()
        if self._admission is not None:
            await self._admission.close()
        if self._endpoint is not None:
            self._endpoint.close()
        if self._datagrams is not None:  # closed last, since reliable UDP streams need it to close
            self._datagrams.close()
