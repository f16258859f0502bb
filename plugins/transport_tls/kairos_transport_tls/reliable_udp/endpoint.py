"""All pipes of a node: opens them, accepts those of peers, and hands each its datagrams."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence

from kairos_core import Address, Drop, ProtocolError, TransportHost
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.reliable_udp.address_validation import NONCE, Proofs
from kairos_transport_tls.reliable_udp.connection import Pipe
from kairos_transport_tls.reliable_udp.connection_driver import Carrier
from kairos_transport_tls.reliable_udp.wire import ID, Head, Type, decode_head

MAX_PIPES = 1024
"""Pipes at once, with those that were closed and still deliver. Raising it lets strangers who prove their address hold
more memory: 75 kB each."""

MAX_ENDED = 256
"""Ended pipes that are remembered, so that a late datagram of one does not seem to open it again."""

QUESTIONS = (0.3, 0.6, 1.2, 2.4, 4.8)
"""Seconds between the questions for an id, of 18 bytes. An older version counts each as a drop and does nothing."""

ENOUGH = 2
"""Questions to an address that has refused TCP already: an agent that is not running must not cost the whole time."""

_Place = tuple[Address, bytes, bool]  # the peer's address, the id, and whether the peer opened the pipe


class Exchange:
    """The pipes of one node, all over the same socket."""

    def __init__(
        self,
        host: TransportHost,
        send: Callable[[bytes, Address], None],
        accept: Callable[[Carrier, Address], None],
    ) -> None:
        self._host, self._send, self._accept = host, send, accept
        self._loop = asyncio.get_running_loop()
        self._proofs = Proofs(os.urandom(16))
        self._carriers: dict[_Place, Carrier] = {}
        self._ended: dict[_Place, None] = {}
        self._asking: dict[bytes, asyncio.Future[tuple[bytes, Address]]] = {}  # by the opener's part of the id

    async def open(
        self, addresses: Sequence[Address], is_last_way: Callable[[], bool] = bool
    ) -> tuple[Carrier, Address]:
        """Open a pipe to the first of these addresses that answers.

        Raises TimeoutError; soon when `is_last_way` says that no other way is being tried.
        """
        nonce = os.urandom(NONCE)
        question = Head(Type.OPEN, nonce + bytes(ID - NONCE), by_opener=True).encode()
        answer = self._asking[nonce] = self._loop.create_future()
        try:
            for number, pause in enumerate(QUESTIONS):
                if number >= ENOUGH and is_last_way():
                    break
                for address in addresses:
                    self._send(question, address)
                await asyncio.wait([answer], timeout=pause)
                if answer.done():
                    name, address = answer.result()
                    return self._begin(name, address, is_opener=True), address
        finally:
            del self._asking[nonce]
        raise TimeoutError("no answer to datagrams")

    def close(self) -> None:
        """End all pipes."""
        for carrier in tuple(self._carriers.values()):
            carrier.stop()

    def receive(self, datagram: bytes, source: Address) -> None:
        """Take a datagram that begins with `KIND`. What is wrong with it is counted."""
        try:
            head, body = decode_head(datagram)
            carrier = self._carriers.get((source, head.id, head.by_opener))
            if carrier is None or head.type in (Type.OPEN, Type.PROOF):
                self._receive_first(head, body, source)
            else:
                carrier.receive(head.type, body)
        except ProtocolError as error:
            self._host.dropped(error.drop)

    def _receive_first(self, head: Head, body: bytes, source: Address) -> None:
        """Answer a datagram of no pipe that we hold, with one that is no larger."""
        now = self._loop.time()
        if head.type is Type.OPEN and head.by_opener:
            name = self._proofs.prove(head.id, source, now)
            self._send(Head(Type.PROOF, name, by_opener=False).encode(), source)
        elif head.type is Type.PROOF and not head.by_opener:
            self._take_answer(head.id, source)
        elif head.type is Type.DATA and self._may_begin(head, source, now):
            if len(self._carriers) >= MAX_PIPES:
                raise ProtocolError(TlsDrop.TOO_MANY_PIPES)
            carrier = self._begin(head.id, source, is_opener=False)
            carrier.receive(head.type, body)
            self._accept(carrier, source)
        elif head.type is not Type.END:
            self._send(Head(Type.END, head.id, not head.by_opener).encode(), source)
            raise ProtocolError(TlsDrop.NO_SUCH_PIPE)

    def _may_begin(self, head: Head, source: Address, now: float) -> bool:
        is_late = (source, head.id, True) in self._ended
        return head.by_opener and not is_late and self._proofs.is_proof(head.id, source, now)

    def _take_answer(self, name: bytes, source: Address) -> None:
        answer = self._asking.get(name[:NONCE])
        if answer is None or answer.done():
            raise ProtocolError(Drop.REPLAYED, "an id that we did not ask for")
        answer.set_result((name, source))

    def _begin(self, name: bytes, address: Address, *, is_opener: bool) -> Carrier:
        place = (address, name, not is_opener)
        pipe = Pipe(name, self._loop.time(), is_opener=is_opener)
        carrier = self._carriers[place] = Carrier(
            pipe, lambda datagram: self._send(datagram, address), lambda: self._forget(place)
        )
        return carrier

    def _forget(self, place: _Place) -> None:
        self._carriers.pop(place, None)
        self._ended[place] = None
        if len(self._ended) > MAX_ENDED:
            del self._ended[next(iter(self._ended))]
