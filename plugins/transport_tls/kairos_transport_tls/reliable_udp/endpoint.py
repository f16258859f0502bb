"""Opens and accepts a node's reliable UDP connections, and passes each received datagram to its connection."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Sequence

from kairos_core import Address, Drop, ProtocolError, TransportHost
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.reliable_udp.address_validation import NONCE, AddressValidator
from kairos_transport_tls.reliable_udp.connection import UdpConnection
from kairos_transport_tls.reliable_udp.connection_driver import UdpConnectionDriver
from kairos_transport_tls.reliable_udp.wire import ID, Head, Type, decode_head

MAX_CONNECTIONS = 1024
"""Maximum concurrent connections, including closed ones that still deliver data. Raising it lets unauthenticated peers
with a validated address hold more memory: 75 kB each."""

MAX_ENDED = 256
"""How many closed connections are remembered, so that a delayed datagram does not reopen one."""

OPEN_INTERVALS = (0.3, 0.6, 1.2, 2.4, 4.8)
"""Seconds between OPEN requests (18 bytes each)."""

MIN_OPEN_REQUESTS = 2
"""OPEN requests sent to an address whose TCP attempt has already failed, so that a stopped agent is detected quickly.
"""

_Key = tuple[Address, bytes, bool]  # the peer's address, the ID, and whether the peer is the client


class UdpEndpoint:
    """The reliable UDP connections of one node, which share its UDP sockets."""

    def __init__(
        self,
        host: TransportHost,
        send: Callable[[bytes, Address], None],
        accept: Callable[[UdpConnectionDriver, Address], None],
    ) -> None:
        self._host = host
        self._send = send
        self._accept = accept
        self._loop = asyncio.get_running_loop()
        self._validator = AddressValidator(os.urandom(16))
        self._drivers: dict[_Key, UdpConnectionDriver] = {}
        self._ended: dict[_Key, None] = {}
        self._opening: dict[bytes, asyncio.Future[tuple[bytes, Address]]] = {}  # by the client's part of the ID

    async def open(
        self, addresses: Sequence[Address], is_last_way: Callable[[], bool] = bool
    ) -> tuple[UdpConnectionDriver, Address]:
        """Connect to the first of these addresses that answers.

        Raises TimeoutError; sooner if `is_last_way` returns True, which means that TCP has already failed.
        """
        nonce = os.urandom(NONCE)
        request = Head(Type.OPEN, nonce + bytes(ID - NONCE), by_opener=True).encode()
        answer = self._opening[nonce] = self._loop.create_future()
        try:
            for number, pause in enumerate(OPEN_INTERVALS):
                if number >= MIN_OPEN_REQUESTS and is_last_way():
                    break
                for address in addresses:
                    self._send(request, address)
                await asyncio.wait([answer], timeout=pause)
                if answer.done():
                    name, address = answer.result()
                    return self._begin(name, address, is_opener=True), address
        finally:
            del self._opening[nonce]
        raise TimeoutError("no answer over UDP")

    def close(self) -> None:
        """Close all connections."""
        for driver in tuple(self._drivers.values()):
            driver.stop()

    def receive(self, datagram: bytes, source: Address) -> None:
        """Handle a received reliable UDP datagram (first byte `KIND`). An invalid datagram is counted as a drop."""
        try:
            head, body = decode_head(datagram)
            driver = self._drivers.get((source, head.id, head.by_opener))
            if driver is None or head.type in (Type.OPEN, Type.PROOF):
                self._receive_first(head, body, source)
            else:
                driver.receive(head.type, body)
        except ProtocolError as error:
            self._host.dropped(error.drop)

    def _receive_first(self, head: Head, body: bytes, source: Address) -> None:
        """Handle a datagram that belongs to no open connection. Any reply is at most as large as the request."""
        now = self._loop.time()
        if head.type is Type.OPEN and head.by_opener:
            name = self._validator.prove(head.id, source, now)
            self._send(Head(Type.PROOF, name, by_opener=False).encode(), source)
        elif head.type is Type.PROOF and not head.by_opener:
            self._take_answer(head.id, source)
        elif head.type is Type.DATA and self._may_begin(head, source, now):
            if len(self._drivers) >= MAX_CONNECTIONS:
                raise ProtocolError(TlsDrop.TOO_MANY_PIPES)
            driver = self._begin(head.id, source, is_opener=False)
            driver.receive(head.type, body)
            self._accept(driver, source)
        elif head.type is not Type.END:
            self._send(Head(Type.END, head.id, not head.by_opener).encode(), source)
            raise ProtocolError(TlsDrop.NO_SUCH_PIPE)

    def _may_begin(self, head: Head, source: Address, now: float) -> bool:
        is_late = (source, head.id, True) in self._ended
        return head.by_opener and not is_late and self._validator.is_proof(head.id, source, now)

    def _take_answer(self, name: bytes, source: Address) -> None:
        answer = self._opening.get(name[:NONCE])
        if answer is None or answer.done():
            raise ProtocolError(Drop.REPLAYED, "received a connection ID that this node did not request")
        answer.set_result((name, source))

    def _begin(self, name: bytes, address: Address, *, is_opener: bool) -> UdpConnectionDriver:
        key = (address, name, not is_opener)
        now = self._loop.time()
        connection = UdpConnection(name, now, is_opener=is_opener, unix_offset=time.time() - now)
        driver = self._drivers[key] = UdpConnectionDriver(
            connection, lambda datagram: self._send(datagram, address), lambda: self._forget(key)
        )
        return driver

    def _forget(self, key: _Key) -> None:
        self._drivers.pop(key, None)
        self._ended[key] = None
        if len(self._ended) > MAX_ENDED:
            del self._ended[next(iter(self._ended))]
