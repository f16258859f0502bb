"""The outbound path: reads frames from the TUN device, encrypts them and sends the datagrams. It never blocks.

Sending eight GSO packets in an iteration instead of four gains 2 %. Not looking for a second packet after a pause gains
10 % for small packets.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from kairos_net_vpn.dataplane.tun import Tun
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.dataplane.underlay import Underlay
from kairos_net_vpn.peers.flow_cache import HOST_FIELDS, MIN_HOST_FRAME, FlowKey, OutboundFlow, flow_key
from kairos_net_vpn.peers.path_mtu import MAX_PATH_MTU
from kairos_net_vpn.peers.peer import Session
from kairos_net_vpn.records.bundle import FlowRun, bundle, bundle_tcp, find_runs, merge, split_bulk
from kairos_net_vpn.records.control_frames import RetransmitRequest, encode_retransmit
from kairos_net_vpn.records.datagrams import HEADER_SIZE, MAX_DATAGRAMS, TAG, Buffer, allocate
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.headers import CONTROL, SINGLE_OVERHEAD
from kairos_net_vpn.records.layout import RecordLayout
from kairos_net_vpn.records.mss import MAX_SYN_FRAME, fit_one_send
from kairos_net_vpn.records.retransmit_buffer import RetransmitBuffer
from kairos_net_vpn.records.send_buffer import SendBuffer
from kairos_net_vpn.records.vnet import MAX_FRAME, PLAIN_IPV4, TCP, VNET_HEADER, segment

MAX_FRAMES = 64
"""Maximum small frames read before sending. Raising it fills datagrams better in a burst, and delays the first packet
of the burst by 3 us for each."""
FEW_FRAMES = 4
"""Up to this many small frames, the fast path for TCP acknowledgements is tried first. Raising it delays UDP bursts,
for which that attempt always fails."""
MAX_SUPER_PACKETS = 8
"""Maximum super-packets read before the inbound path runs. Raising it saves some system calls, and delays
acknowledgements by 50 us for each."""
IDLE_TIME = 0.001
"""After this many idle seconds, only one packet is read. Lowering it saves an empty read after each packet of slow
traffic, but makes the batches of a flood restart at one packet after shorter pauses."""
_SLICES_BUFFER_SIZE = 1 << 18
"""Bytes in a record of several groups. UDP packets that fill half of each datagram need twice their payload."""
_FRAME_BUFFER_SIZE = MAX_FRAME + (1 << 16)
"""Bytes of a frame buffer. Sealer.seal_slices writes past the end of the frame."""
_FRAME_BUFFER_STRIDE = (_FRAME_BUFFER_SIZE // 64 + 1) * 64
"""Bytes from one frame buffer to the next: each begins at a cache line."""
_GSO_TYPE = 1

# Offsets of the protocol in a frame. Without checking it, the payload of a small UDP packet could look like a SYN.
_PROTOCOL4 = VNET_HEADER + 9
_PROTOCOL6 = VNET_HEADER + 6

# Offsets of the TCP flags in a frame, for IPv4 without options and for IPv6.
_FLAGS4 = VNET_HEADER + 33
_FLAGS6 = VNET_HEADER + 53
_SYN = 2  # a bit of the TCP flags


class OutboundPipeline:
    """Reads frames from the TUN device, encrypts each with its peer's session, and sends the datagrams."""

    def __init__(
        self, tunnel: Tunnel, tun: Tun, underlay: Underlay, yield_processor: Callable[[], object] = os.sched_yield
    ) -> None:
        self._tunnel = tunnel
        self._tun = tun
        self._underlay = underlay
        self._yield_processor = yield_processor
        """Yields the CPU after each super-packet of a UDP burst. In a flood the kernel then drops packets before
        encryption, where a drop costs least, and a receiver on this machine gets time to read. In that case 50 % more
        data arrives."""
        self._frame_buffers = _frame_buffers()
        self._merge_buffer = allocate(_FRAME_BUFFER_SIZE)
        self._send_buffer = SendBuffer()
        self._slices_buffer = Buffer(_SLICES_BUFFER_SIZE)
        self._bundle_buffer = Buffer(MAX_DATAGRAMS * MAX_PATH_MTU)
        self._expected_frames = 1
        """How many small frames to read in the next batch."""
        self._expected_supers = 1
        """How many super-packets to read in the next batch."""
        self._read_at = 0.0
        """The time of the last read."""
        self.is_streaming = False
        """Whether the last read returned a super-packet, which indicates an outbound stream."""
        self._retransmits = RetransmitBuffer(SendBuffer)
        self._outbound_flows = tunnel.flows.outbound
        self._hosts = tunnel.flows.hosts

    def read(self, now: float) -> None:
        """Send the frames queued at the TUN device, up to a limit. Raises OSError if the device was deleted.

        An empty read takes as long as a successful one, and delays the packets read before it. So after a single
        packet, or a pause, the limit is one packet. It grows as long as each batch reaches the limit.
        """
        buffers = self._frame_buffers
        read = self._tun.read
        supers_left = self._expected_supers
        most = self._expected_frames
        has_paused = now - self._read_at > IDLE_TIME
        self._read_at = now
        self.is_streaming = False
        waiting: list[memoryview] = []
        found = 0
        while found < most:
            buffer = buffers[found]
            length = read(buffer)
            if length is None:
                self._expected_supers = max(1, self._expected_supers - supers_left)
                break
            if not buffer[_GSO_TYPE]:
                frame = buffer[:length]
                if length <= MAX_SYN_FRAME and (
                    buffer[_PROTOCOL4] == TCP and buffer[_FLAGS4] & _SYN
                    if buffer[VNET_HEADER] == PLAIN_IPV4
                    else buffer[_PROTOCOL6] == TCP and buffer[_FLAGS6] & _SYN
                ):
                    fit_one_send(frame)
                if has_paused:
                    self._expected_frames = 1
                    self._send_single(frame, now)
                    return
                waiting.append(frame)
                found += 1
                continue
            if found:  # these frames came before the super-packet
                self._send_frames(waiting, now)
            self._send_super(buffer, length, now)
            self.is_streaming = True
            if found:
                waiting = []
                found = 0
            supers_left -= 1
            if not supers_left:
                self._expected_supers = min(MAX_SUPER_PACKETS, 2 * self._expected_supers)
                break
        if not found:
            self._expected_frames = 1
            return
        self._expected_frames = min(MAX_FRAMES, 4 * most) if found == most else found
        if found == 1:
            self._send_single(waiting[0], now)
        else:
            self._send_frames(waiting, now)

    def _send_super(self, buffer: memoryview, length: int, now: float) -> None:
        """Encrypt and send the GSO packet of `length` bytes in a frame buffer. This overwrites the buffer.

        A Kairos node gets it as one record. The record is stored for retransmits if the peer lost datagrams recently.
        """
        key = flow_key(buffer, length)
        flow = self._outbound_flows.get(key)
        if flow is not None:
            session, peer, until, sealer, members, layout = flow
            loss = peer.loss
            if now >= until or layout.size != peer.datagram_size or members != loss.members or peer.endpoint is None:
                flow = None
        if flow is None:
            flow = self._find_flow(buffer[:length], key, now)
            if flow is None:
                return
            session, peer, until, sealer, _, layout = flow
            loss = peer.loss
        group = layout.single_group
        if group is not None:
            wire = sealer.seal_super(buffer[:length], layout, group, self._send_buffer)
        else:
            wire = sealer.seal_slices(buffer, length, layout, self._slices_buffer)
        sent = self._underlay.send_record(wire, layout.size, peer.endpoint)
        if now < until:
            self._tunnel.count_sent_on_flow(peer, sent, now)
        else:
            self._tunnel.count_sent(session, sent, now)
        if loss.stores_sent:
            self._store_record(session, layout, wire)

    def _store_record(self, session: Session, layout: RecordLayout, wire: memoryview) -> None:
        """Store the datagrams that were just encrypted in the retransmit buffer."""
        session.peer.loss.note_stored(layout.datagrams)
        name = session.index, session.sealer.counter - layout.groups
        if layout.single_group is not None:
            self._send_buffer = self._retransmits.exchange(name, wire, layout.size, self._send_buffer)
        else:
            self._retransmits.copy(name, wire, layout.size)

    def _find_flow(self, frame: memoryview, key: FlowKey, now: float) -> OutboundFlow | None:
        """Find the session and datagram layout for a GSO packet of a new flow, and add them to the flow cache.

        Returns None if the GSO packet was dropped or queued, or has been sent to a standard WireGuard peer.
        """
        session = self._tunnel.find_outbound_session(frame, now)
        if session is None:
            return None
        peer = session.peer
        if not peer.uses_records:
            self._send_wireguard(session, frame, now)
            return None
        members = peer.loss.members
        flows = self._tunnel.flows
        try:
            layout = session.sealer.layout(frame, peer.datagram_size, members)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
            return None
        host_flow = flows.hosts.get(HOST_FIELDS.unpack_from(frame))
        flow = OutboundFlow(session, peer, host_flow.until if host_flow else now, session.sealer, members, layout)
        if host_flow is not None and host_flow.session is session:
            flows.cache_outbound(frame, key, flow)
        return flow

    def _send_single(self, frame: memoryview, now: float) -> None:
        """Send a single small frame, in as few steps as possible to keep the latency low."""
        size = len(frame)
        host_flow = self._hosts.get(HOST_FIELDS.unpack_from(frame)) if size >= MIN_HOST_FRAME else None
        if host_flow is not None:
            session, peer, until = host_flow
            if (
                now < until
                and peer.uses_records
                and size <= peer.datagram_size - SINGLE_OVERHEAD
                and peer.endpoint is not None
            ):
                datagram = session.sealer.seal_packets(size.to_bytes(2, "little") + frame)
                self._underlay.send(datagram, peer.endpoint)
                self._tunnel.count_sent_on_flow(peer, len(datagram), now)
                return
        found_session = self._tunnel.find_outbound_session(frame, now)
        if found_session is not None:
            self._send_uncached(found_session, frame, now)

    def _send_uncached(self, session: Session, frame: memoryview, now: float) -> None:
        """Send a single small frame whose session was not in the flow cache."""
        peer = session.peer
        if not peer.uses_records or len(frame) > peer.datagram_size - SINGLE_OVERHEAD:
            self._send_runs(session, [[frame]], now)
            return
        datagram = session.sealer.seal_packets(len(frame).to_bytes(2, "little") + frame)
        self._underlay.send(datagram, peer.endpoint)
        self._tunnel.count_sent(session, len(datagram), now)

    def _send_frames(self, frames: list[memoryview], now: float) -> None:
        """Send small frames, batched by peer. The frames of each flow keep their order."""
        if len(frames) <= FEW_FRAMES and self._send_acknowledgements(frames, now):
            return
        runs_by_session: dict[Session, list[FlowRun]] = {}
        find_session = self._tunnel.find_outbound_session
        for run in find_runs(frames):
            session = find_session(run[0], now)
            if session is not None:
                runs_by_session.setdefault(session, []).append(run)
            else:
                for frame in run[1:]:  # each is queued or counted as a drop, like the first
                    find_session(frame, now)
        for session, runs in runs_by_session.items():
            self._send_runs(session, runs, now)

    def _send_acknowledgements(self, frames: list[memoryview], now: float) -> bool:
        """Send a few TCP packets (usually ACKs) for one host in one datagram. Return False for any other traffic."""
        host_flow = self._hosts.get(HOST_FIELDS.unpack_from(frames[0])) if len(frames[0]) >= MIN_HOST_FRAME else None
        if host_flow is None or now >= host_flow.until:
            return False
        session, peer, _ = host_flow
        plain = (
            bundle_tcp(frames, peer.datagram_size - HEADER_SIZE - TAG) if peer.uses_records and peer.endpoint else None
        )
        if plain is None:
            return False
        datagram = session.sealer.seal_packets(plain)
        self._underlay.send(datagram, peer.endpoint)
        self._tunnel.count_sent_on_flow(peer, len(datagram), now)
        return True

    def _send_runs(self, session: Session, runs: list[FlowRun], now: float) -> None:
        if session.peer.uses_records:
            self._send_bundles(session, runs, now)
        else:
            for run in runs:
                for frame in run:
                    self._send_wireguard(session, frame, now)

    def _send_bundles(self, session: Session, runs: list[FlowRun], now: float) -> None:
        peer = session.peer
        room = peer.datagram_size - HEADER_SIZE - TAG
        pieces, others = split_bulk(runs, room)
        for piece in pieces:
            merged = merge(piece)
            self._merge_buffer[: len(merged)] = merged
            self._send_super(self._merge_buffer, len(merged), now)
            self._yield_processor()
        if not others:
            return
        datagrams = session.sealer.seal_bundles(list(bundle(others, room)), peer.datagram_size, self._bundle_buffer)
        self._tunnel.count_sent(session, self._underlay.send_datagrams(datagrams, peer.endpoint), now)

    def _send_wireguard(self, session: Session, frame: memoryview, now: float) -> None:
        """Send a frame to a standard WireGuard peer: each packet in a transport datagram of its own."""
        try:
            for packet in segment(frame):
                datagram = session.seal(bytes(packet))
                self._underlay.send(datagram, session.peer.endpoint)
                self._tunnel.count_sent(session, len(datagram), now)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1

    def send_report(self, session: Session, report: tuple[int, int]) -> None:
        """Send a loss report to the peer of a session."""
        self._underlay.send(session.sealer.seal_report(*report), session.peer.endpoint)

    def send_requests(self, session: Session, requests: Sequence[RetransmitRequest]) -> None:
        """Send retransmit requests to the peer of a session."""
        self._underlay.send(session.sealer.seal_single(CONTROL, encode_retransmit(requests)), session.peer.endpoint)

    def retransmit(self, session: Session, requests: Sequence[RetransmitRequest], now: float) -> None:
        """Resend the datagrams that a peer requests.

        A datagram is skipped if it is no longer stored, or if the peer has reached its retransmission limit.
        """
        loss = session.peer.loss
        loss.note_request()
        datagrams: list[memoryview] = []
        for each in requests:
            for member in each.members:
                found = self._retransmits.find(session.index, each.number, each.group, member)
                if found and loss.take_credit():
                    datagrams.append(found)
                else:
                    self._tunnel.drops[VpnDrop.NOT_KEPT] += 1
        if datagrams:
            self._tunnel.count_sent(session, self._underlay.send_datagrams(datagrams, session.peer.endpoint), now)


def _frame_buffers() -> list[memoryview]:
    """Allocate the frame buffers as slices of one 8 MB memory mapping. Most of them only ever hold small frames."""
    mapping = allocate(MAX_FRAMES * _FRAME_BUFFER_STRIDE)
    return [mapping[at : at + _FRAME_BUFFER_SIZE] for at in range(0, len(mapping), _FRAME_BUFFER_STRIDE)]
