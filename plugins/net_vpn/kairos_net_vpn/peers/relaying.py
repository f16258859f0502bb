"""Relaying: sends datagrams to a peer through another peer, and forwards datagrams between two peers. No I/O.

A relayed datagram is sealed end to end. Between a node and the relay it is sealed once more, as a control frame in
their session. So only members can use a relay, only the relay can forge the origin, and an observer sees only traffic
with the relay. There is one hop: a relayed datagram is not relayed again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from kairos_core.net.rate_limit import RateLimiter
from kairos_net_vpn.peers.path import Via
from kairos_net_vpn.peers.peer import Endpoint, Peer, Session
from kairos_net_vpn.peers.table import Table
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.control_frames import RelayFrame
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.fragment_buffer import MAX_GROUP

RELAY_RATE = 64e6
"""Maximum bytes per second relayed from one peer to another (about 500 Mbit/s). Raising it lets a pair of peers use
more of this machine's bandwidth and CPU time."""
RELAY_BURST = 1.0
"""The burst size of a pair of peers, in seconds of RELAY_RATE."""


class Relaying:
    """Wraps datagrams for a relay, unwraps those that come through one, and relays for other peers."""

    def __init__(
        self,
        table: Table,
        can_relay: Callable[[Peer, float], bool],
        connect: Callable[[Peer, float], None] = lambda peer, now: None,
    ) -> None:
        """Set up relaying. The callback `connect` opens a tunnel to a peer, so that datagrams can be relayed to it."""
        self._connect = connect
        self._table = table
        self._can_relay = can_relay
        self._quota = RateLimiter(RELAY_RATE, RELAY_RATE * RELAY_BURST)

    def wrap(self, wire: Sequence[bytes | memoryview], via: Via, now: float) -> tuple[Session, list[bytes]]:
        """Wrap datagrams of one size (the last may be shorter). Return the relay's session and the RELAY frames.

        Raises Refused (no_relay).
        """
        relay = self._table.find(via.relay)
        if relay is None or relay.current is None or not self._can_relay(relay, now):
            raise Refused(VpnDrop.NO_RELAY)
        return relay.current, list(self._wrap(wire, via, relay))

    def _wrap(self, wire: Sequence[bytes | memoryview], via: Via, relay: Peer) -> Iterator[bytes]:
        size = len(wire[0])
        room = (
            min(relay.loss.members * (relay.datagram_size - HEADER_SIZE), MAX_GROUP) - TAG - control_frames.RELAY_HEADER
        )
        each = max(1, room // size)
        for first in range(0, len(wire), each):
            part = b"".join(wire[first : first + each])
            yield control_frames.encode_relay_frame(
                control_frames.RELAY, RelayFrame(via.target, min(size, len(part)), part)
            )

    def forward(self, session: Session, plain: bytes, source: Endpoint, now: float) -> tuple[Session, bytes]:
        """Convert a RELAY frame into a RELAYED frame. Return the session with the target peer, and the new frame.

        Both have the same size, so traffic is not amplified. Raises Refused (malformed, relay_loop, relay_refused,
        relay_flood).
        """
        relayed = control_frames.decode_relay_frame(plain)
        if type(source) is Via:
            raise Refused(VpnDrop.RELAY_LOOP)
        target = self._table.find(relayed.key)
        if target is None or target is session.peer:
            raise Refused(VpnDrop.RELAY_REFUSED)
        if target.current is None or not self._can_relay(target, now):
            self._connect(target, now)
            raise Refused(VpnDrop.RELAY_REFUSED)
        origin = session.peer.remote.public
        if not self._quota.allow((origin, relayed.key), now, len(plain)):
            raise Refused(VpnDrop.RELAY_FLOOD)
        return target.current, control_frames.encode_relay_frame(control_frames.RELAYED, relayed._replace(key=origin))

    def unwrap(self, session: Session, plain: bytes, source: Endpoint) -> tuple[RelayFrame, Via]:
        """Return the datagrams in a RELAYED frame, and the path back to the peer that sent them.

        Raises Refused (malformed, relay_loop, relay_forged).
        """
        relayed = control_frames.decode_relay_frame(plain)
        if type(source) is Via:
            raise Refused(VpnDrop.RELAY_LOOP)
        relay = session.peer.remote.public
        if relayed.key == relay or self._table.find(relayed.key) is None:
            raise Refused(VpnDrop.RELAY_FORGED)
        return relayed, Via(relay, relayed.key)
