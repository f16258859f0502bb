"""Answers a peer's DIAL: connects its channels to ports of this node's VPN address, and to no other address."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from functools import partial

from kairos_core.drops import Drop
from kairos_core.errors import ProtocolError
from kairos_core.forward.access_log import AccessLog
from kairos_core.forward.channel import Channel
from kairos_core.forward.multiplexer import MAX_CHANNELS, Multiplexer, is_admitted
from kairos_core.forward.wire import Frame, FrameKind, Reason, encode_control
from kairos_core.gossip.wire import DIAL
from kairos_core.interfaces import Stream
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import PeerId
from kairos_core.port_ranges import ALL_PORTS, PortRanges
from kairos_core.runtime.gossip_driver import GossipDriver

MAX_CALLERS = 64
"""Forwarding streams at once, about 1 MB each. Leaves most of the transport's streams to the gossip."""

MAX_CONNECTIONS = 512
"""Connections of all callers. Stops members from using up our file descriptors (1024 is a usual limit)."""


class ForwardServer:
    """Serves the forwards to `ports` of this node. `vpn_address` returns None while the node has none."""

    def __init__(
        self, driver: GossipDriver, vpn_address: Callable[[], str | None], ports: PortRanges = ALL_PORTS
    ) -> None:
        self._driver, self._vpn_address = driver, vpn_address
        self._channels: set[Channel] = set()
        self._callers = 0
        self._ports, self._access_log = ports, AccessLog()

    async def serve(self, stream: Stream) -> None:
        """Serve a stream whose DIAL has been read, until it ends. Raises TransportError or ProtocolError."""
        if (refusal := self._refusal(stream.peer, is_full=self._callers >= MAX_CALLERS)) is not None:
            self._log(stream.peer, None, refusal)
            await stream.send(encode_control(FrameKind.RESET, 0, refusal))
            return
        multiplexer = Multiplexer(stream, self._driver, self._channels)
        multiplexer.enqueue(DIAL)
        self._callers += 1
        try:
            await multiplexer.run(partial(self._notice, multiplexer))
        finally:
            self._callers -= 1

    def _refusal(self, peer: PeerId, *, is_full: bool) -> Reason | None:
        if not is_admitted(self._driver, peer):
            return Reason.NOT_ADMITTED
        if not self._ports.ranges:
            return Reason.DISABLED
        if is_full:
            self._driver.gossip.drops[Drop.TOO_MANY_SESSIONS] += 1
            return Reason.BUSY
        return Reason.NO_VPN if self._vpn_address() is None else None

    def _notice(self, multiplexer: Multiplexer, frame: Frame) -> None:
        if frame.kind is FrameKind.OPEN:
            refusal = self._open(multiplexer, frame)
            self._log(multiplexer.peer, frame.number, refusal)
            if refusal is not None:
                multiplexer.enqueue(encode_control(FrameKind.RESET, frame.channel, refusal))

    def _log(self, peer: PeerId, port: int | None, refusal: Reason | None) -> None:
        entry = self._driver.get(PEERS, str(peer))
        name = entry.content.get("name") if entry is not None and isinstance(entry.content, dict) else None
        self._access_log.record(peer, name if isinstance(name, str) else "", port, refusal, time.monotonic())

    def _open(self, multiplexer: Multiplexer, frame: Frame) -> Reason | None:
        """Begin to connect a new channel; return the reason if it is refused."""
        if frame.channel in multiplexer.channels:
            raise ProtocolError(Drop.MALFORMED, "a channel opened twice")
        is_full = len(multiplexer.channels) >= MAX_CHANNELS or len(self._channels) >= MAX_CONNECTIONS
        refusal, address = self._refusal(multiplexer.peer, is_full=is_full), self._vpn_address()
        if refusal is not None or address is None:
            return refusal
        if frame.number not in self._ports:
            return Reason.PORT_NOT_ALLOWED
        try:
            connection = socket.socket()
        except OSError:  # no file descriptor is left
            return Reason.BUSY
        multiplexer.add(frame.channel, connection).connect(address, frame.number)
        return None
