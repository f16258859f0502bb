"""Adds relaying to the UDP transport: datagrams for a relayed peer are sent to the relay inside RELAY frames."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Sequence

from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.dataplane.underlay import Underlay
from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.peers.path import Via
from kairos_net_vpn.peers.path_selection import MtuProbe
from kairos_net_vpn.peers.peer import Endpoint, Session
from kairos_net_vpn.records.control_frames import RelayFrame
from kairos_net_vpn.records.drops import Refused

MAX_PROBE_FRAME = 256
"""A relayed frame up to this many bytes may be just a PING or a handshake, so it does not start a check of its path.
Such a check would send more PINGs through relays, and so spread to all nodes of a slow network."""


class RelaySocket(Underlay):
    """Sends datagrams directly or through a relay, and acts as a relay for other peers."""

    def __init__(self, udp: socket.socket, allowed: Offloads, tunnel: Tunnel, clock: Callable[[], float]) -> None:
        super().__init__(udp, allowed, tunnel.drops)
        self._tunnel = tunnel
        self._clock = clock

    def flush(self, outbox: Iterable[tuple[bytes, Endpoint]]) -> None:
        """Send handshake messages, keepalives and PINGs."""
        for datagram, endpoint in outbox:
            if isinstance(datagram, MtuProbe) and not isinstance(endpoint, Via):
                self.send_unfragmented(datagram, endpoint)
            else:
                self.send(datagram, endpoint)

    def _send_indirect(self, datagrams: Sequence[bytes | memoryview], endpoint: Endpoint | None) -> int:
        return (
            self._relay(datagrams, endpoint)
            if isinstance(endpoint, Via)
            else super()._send_indirect(datagrams, endpoint)
        )

    def _search_mtu(self, endpoint: Endpoint) -> None:
        tunnel = self._tunnel
        now = self._clock()
        for peer in tunnel.table:
            if peer.endpoint == endpoint:
                tunnel.paths.search_mtu(peer, now)
                tunnel.wake = min(tunnel.wake, peer.wake)

    def forward(self, session: Session, plain: bytes, source: Endpoint) -> None:
        """Forward the datagrams in a RELAY frame to their target peer, or count them as dropped."""
        now = self._clock()
        try:
            target, frame = self._tunnel.relaying.forward(session, plain, source, now)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
            return
        self._send_control_frame(target, frame, now)

    def unwrap(self, session: Session, plain: bytes, source: Endpoint) -> tuple[RelayFrame, Via] | None:
        """Return the datagrams in a RELAYED frame and the path to their sender, or None after counting a drop."""
        try:
            return self._tunnel.relaying.unwrap(session, plain, source)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
            return None

    def _relay(self, datagrams: Sequence[bytes | memoryview], via: Via) -> int:
        """Send datagrams of one size (the last may be shorter) through a relay; return how many bytes were sent."""
        now = self._clock()
        try:
            session, frames = self._tunnel.relaying.wrap(datagrams, via, now)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
            return 0
        for frame in frames:
            self._send_control_frame(session, frame, now)
        return sum(map(len, datagrams))

    def _send_control_frame(self, session: Session, frame: bytes, now: float) -> None:
        peer = session.peer
        datagrams = session.sealer.seal_control_frame(frame, peer.datagram_size)
        size = self.send_datagrams(datagrams, peer.endpoint)
        self._tunnel.count_sent(session, size, now, awaits_answer=len(frame) > MAX_PROBE_FRAME)
