"""The inbound path: receives datagrams from the UDP socket, decrypts them, and writes to the TUN device.

Reading the kernel's reply right after a write gains 5 % for small packets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kairos_net_vpn.dataplane.feedback import Feedback
from kairos_net_vpn.dataplane.outbound import IDLE_TIME, OutboundPipeline
from kairos_net_vpn.dataplane.relay_socket import RelaySocket
from kairos_net_vpn.dataplane.tun import Tun
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.peers.flow_cache import BundleFlow, InboundFlow
from kairos_net_vpn.peers.peer import Endpoint, Session
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.bundle import unbundle
from kairos_net_vpn.records.bundle_template import BundleTemplate, prepare
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, Buffer, ReceiveBuffer
from kairos_net_vpn.records.drops import Refused
from kairos_net_vpn.records.fragment_buffer import FragmentBuffer
from kairos_net_vpn.records.headers import MIN_INDEX
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.reassembly import SINGLE_CONTROL, SINGLE_PACKETS, Span, count_single, end_of_session
from kairos_net_vpn.records.vnet import GSO_NONE, GSO_UDP_L4

MAX_SINGLE_RECEIVES = 32
"""Maximum single-datagram receive calls before the outbound path runs. After a call that returns many datagrams, it
runs immediately. Raising it saves a poll call in a flood, and delays the outbound path by 15 us for each."""

# The positions of fields in a record's header.
_INDEX = slice(0, 4)
_KIND = slice(4, 7)  # kind, members and member together
_MEMBERS = 5

_MIN_DATAGRAM = HEADER_SIZE + TAG
"""Bytes of a datagram with an empty group."""
_RETRANSMIT = bytes([control_frames.RETRANSMIT])
_UNORDERED = frozenset({GSO_NONE, GSO_UDP_L4})
"""The `gso_type` of frames that are never held for reordering: single packets, and UDP super-packets."""


class InboundPipeline:
    """Receives and decrypts datagrams, checks the packets in them, and writes these to the TUN device."""

    def __init__(self, tunnel: Tunnel, tun: Tun, underlay: RelaySocket, outbound: OutboundPipeline) -> None:
        self._tunnel = tunnel
        self._tun = tun
        self._underlay = underlay
        self._outbound = outbound
        self._wire = ReceiveBuffer()
        self._octets = self._wire.octets
        self._buffers = [self._octets]
        self._inbound_flows = tunnel.flows.inbound
        self._bundle_flows = tunnel.flows.bundles
        self._expected = 1
        self._read_at = 0.0
        self.is_streaming = False
        """Whether the last read returned several datagrams, which indicates an inbound stream."""
        self.feedback = Feedback(tunnel, outbound, tun.write)

    def read(self, now: float) -> None:
        """Receive the datagrams queued at the socket, up to a limit. Raises OSError if the device was deleted.

        The limit adapts as in OutboundPipeline.read. After a single datagram the TUN device is read immediately: the
        kernel answers a ping during our write, and waiting for a wake-up would take longer.
        """
        self.is_streaming = False
        has_paused = now - self._read_at > IDLE_TIME
        self._read_at = now
        for found in range(1 if has_paused else self._expected):
            received = self._underlay.receive(self._buffers)
            if received is None:
                self._expected = found or 1
                return
            length, size, source = received
            if length > size:
                self.is_streaming = True
                self._expected = found or 1
                flow = self._inbound_flows.get((self._wire.words[0], length, size))
                if flow is None or not self._receive_on_flow(flow, length, source, now):
                    self._wire.set(length, size)
                    self._receive_many(self._wire, source, now)
                return
            self._receive_single(length, source, now)
        if has_paused:
            self._expected = 1
            self._outbound.read(now)
        else:
            self._expected = min(MAX_SINGLE_RECEIVES, 4 * self._expected)

    def _receive_single(self, length: int, source: Endpoint, now: float) -> None:
        """Handle a single received datagram of `length` bytes."""
        wire = self._wire
        flow = self._bundle_flows.get(wire.words[0]) if length >= _MIN_DATAGRAM else None
        if flow is not None and now < flow.until:
            self._receive_on_bundle_flow(flow, length, source, now)
            return
        index = int.from_bytes(wire.octets[_INDEX], "little")
        kind = wire.octets[_KIND].tobytes()
        if length < HEADER_SIZE or index < MIN_INDEX:
            self._receive_wireguard(bytes(wire.octets[:length]), source, now)
            return
        if kind in SINGLE_PACKETS:
            wire.set(length, length)
            session = self._receive_packets(wire, (index, Span(0, 1, length)), source, now)
            if session is not None:
                self._tunnel.flows.cache_bundles(wire, session, self._tunnel.inbound_flow_until(session))
            return
        session = self._tunnel.find_session(index, now)
        if session is None:
            return
        if kind in SINGLE_CONTROL:
            self._receive_control_frame(session, length, source, now)
            return
        fragments = session.opener.reassembler.add_datagram(wire.octets[:length])
        if fragments is not None:
            self._open_if_complete(session, fragments, length, source, now)
            return
        wire.set(length, length)
        if not self._receive_fragment(session, wire, source, now):
            self._receive_records(session, wire, Span(0, 1, length), source, now)

    def _receive_on_bundle_flow(self, flow: BundleFlow, length: int, source: Endpoint, now: float) -> None:
        """Decrypt a datagram that holds several small frames, using the flow cache. Write them to the TUN device."""
        session, opener, peer, _, decrypt, templates = flow
        template = templates.get(length) or prepare(self._octets[:length], opener.buffers.opened, decrypt)
        if not opener.open_by_bundle_template(self._wire, template):
            return
        tunnel = self._tunnel
        is_noted = tunnel.count_received_on_flow(peer, length, source, now)
        if not (is_noted or tunnel.count_received(session, length, source, now)):
            return
        plain, _, _, traits, admitted, frames = template
        if not frames or traits.unpack_from(plain) != admitted or opener.waiting or opener.held:
            self._admit_bundle(flow, template, length, now)
        else:
            self._write_all(frames)
        if now >= opener.reassembler.due or now >= opener.losses.earliest_report:
            self.feedback.send(session, opener, now)

    def _admit_bundle(self, flow: BundleFlow, template: BundleTemplate, length: int, now: float) -> None:
        """Validate a datagram's frames and write them to the TUN device. Cache their positions if all are valid."""
        frames: list[memoryview] = []
        are_whole = True
        try:
            unbundle(template.plain, frames)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
            are_whole = False
        for frame in frames:
            are_whole = self._admit_and_write(frame, flow.session, now) and are_whole
        if are_whole:
            self._tunnel.flows.cache_template(flow, template, length, frames)

    def _receive_on_flow(self, flow: InboundFlow, length: int, source: Endpoint, now: float) -> bool:
        """Decrypt a GSO packet using the flow cache, and write the packet to the TUN device.

        Returns False if the received data does not match the cached flow.
        """
        session, opener, peer, until, views, decrypt, traits, admitted = flow
        if now >= until:
            return False
        buffer = opener.buffers.take() if opener.waiting or opener.held else None
        frame = opener.open_by_template(views, decrypt, buffer)
        if frame is None:
            if buffer is not None:
                opener.buffers.give_back(buffer)
            return False
        tunnel = self._tunnel
        is_noted = tunnel.count_received_on_flow(peer, length, source, now)
        if not (is_noted or tunnel.count_received(session, length, source, now)):
            if buffer is not None:
                opener.buffers.give_back(buffer)
            return True
        if traits.unpack_from(frame) != admitted:
            self._admit_and_write(frame, session, now, buffer)
        elif buffer is not None:
            self._write_in_order(frame, opener, now, buffer)
        else:
            self._tun.write(frame)
        if now >= opener.reassembler.due or now >= opener.losses.earliest_report:
            self.feedback.send(session, opener, now)
        return True

    def _receive_fragment(self, session: Session, wire: ReceiveBuffer, source: Endpoint, now: float) -> bool:
        """Store a received fragment of a GSO packet. Return False if its headers do not match any cached headers."""
        fragments = session.opener.store_fragment(wire)
        if fragments is None:
            return False
        self._open_if_complete(session, fragments, wire.length, source, now)
        return True

    def _open_if_complete(
        self, session: Session, fragments: FragmentBuffer, size: int, source: Endpoint, now: float
    ) -> None:
        """Decrypt a GSO packet and write it to the TUN device, if the fragment that just arrived was its last."""
        opener = session.opener
        if fragments.is_over:
            buffer = opener.buffers.take()
            frame = opener.open_reassembled(fragments, buffer)
            opener.buffers.give_back(fragments.buffer)  # it is read below, before another buffer is taken
            if frame is not None and self._tunnel.count_received(session, size, source, now):
                flow = self._inbound_flows.get((fragments.buffer.words[0], fragments.length, fragments.size))
                if flow is not None and now < flow.until and flow.admits(session, frame):
                    self._write_in_order(frame, opener, now, buffer)
                else:
                    self._admit_and_write(frame, session, now, buffer)
            else:
                opener.buffers.give_back(buffer)
        elif fragments.is_front:
            return  # usually the next receive has the rest
        if now >= opener.reassembler.due or now >= opener.losses.earliest_report:
            self.feedback.send(session, opener, now)

    def _receive_each(self, wire: ReceiveBuffer, source: Endpoint, now: float) -> None:
        """Handle a batch of received datagrams that may mix several sessions and standard WireGuard messages."""
        whole = wire.count - (wire.tail < HEADER_SIZE)
        at = 0
        while at < wire.count:
            start = at * wire.size
            index = int.from_bytes(wire.octets[start : start + 4], "little")
            if at >= whole or wire.size < HEADER_SIZE or index < MIN_INDEX:
                self._receive_wireguard(bytes(wire.datagram(at)), source, now)
                at += 1
                continue
            singles = count_single(wire, at, whole)
            end = at + singles if singles else end_of_session(wire, at, whole)
            span = Span(at, end, wire.tail if end == wire.count else wire.size)
            session = None if singles else self._tunnel.find_session(index, now)
            if singles:
                self._receive_packets(wire, (index, span), source, now)
            elif session is not None:
                self._receive_records(session, wire, span, source, now)
            at = end

    def _receive_many(self, wire: ReceiveBuffer, source: Endpoint, now: float) -> None:
        """Handle a batch of received datagrams.

        If they form a GSO packet whose headers are cached, they are decrypted together. Otherwise each is parsed.
        """
        session = self._tunnel.peek_session(int.from_bytes(wire.octets[_INDEX], "little"), now)
        is_fragment = wire.count < wire.octets[_MEMBERS]
        opened = session.opener.open_by_known_template(wire) if session is not None and not is_fragment else None
        if session is None or opened is None:
            if session is None or not is_fragment or not self._receive_fragment(session, wire, source, now):
                self._receive_each(wire, source, now)
            return
        frame, template = opened
        if self._tunnel.count_received(session, wire.length, source, now):
            if self._admit_and_write(frame, session, now) and wire is self._wire:
                self._tunnel.flows.cache_inbound(
                    wire, (session, self._tunnel.inbound_flow_until(session), template), frame
                )
            self.feedback.send(session, session.opener, now)

    def _receive_packets(
        self, wire: ReceiveBuffer, index_and_span: tuple[int, Span], source: Endpoint, now: float
    ) -> Session | None:
        """Decrypt datagrams that each hold small packets (kind PACKETS), and write the packets to the TUN device.

        Return their session, if at least one was authenticated.
        """
        index, span = index_and_span
        session = self._tunnel.find_session(index, now)
        if session is None:
            return None
        opener = session.opener
        opened = opener.losses.opened
        frames = opener.open_packets(wire, span)
        if opener.losses.opened == opened:
            return None
        size = (span.end - span.first - 1) * wire.size + span.tail
        if not self._tunnel.count_received(session, size, source, now, is_data=bool(frames)):
            return None
        for frame in frames:
            self._admit_and_write(frame, session, now)
        self.feedback.send(session, opener, now)
        return session

    def _admit_and_write(self, frame: memoryview, session: Session, now: float, buffer: Buffer | None = None) -> bool:
        """Write a frame to the TUN device if the peer is allowed to send the frame.

        Returns True if the frame was written unchanged, and False if it was refused or its padding had to be removed.
        `buffer` is the pool's buffer that the frame lies in, if any. It is given back to the pool.
        """
        admitted = self._tunnel.admit(frame, session.peer)
        opener = session.opener
        if admitted is not None:
            self._write_in_order(admitted, opener, now, buffer)
        elif buffer is not None:
            opener.buffers.give_back(buffer)
        return admitted is frame

    def _write_in_order(self, frame: memoryview, opener: Opener, now: float, buffer: Buffer | None) -> None:
        """Write a valid frame to the TUN device. A TCP GSO packet is held back while earlier data is missing."""
        held = opener.held
        if (opener.waiting or held) and frame[1] not in _UNORDERED:
            before = opener.first_awaited(now)
            if (before is not None and opener.last_counter > before) or (
                held and opener.last_counter > held[0].counter
            ):
                held.hold(frame, opener.last_counter, buffer)
                buffer = None
            else:
                self._tun.write(frame)
            if held:
                self._write_all(held.release(before))
        else:
            self._tun.write(frame)
        if buffer is not None:
            opener.buffers.give_back(buffer)

    def _write_all(self, frames: Iterable[memoryview]) -> None:
        for frame in frames:
            self._tun.write(frame)

    def _receive_wireguard(self, datagram: bytes, source: Endpoint, now: float) -> None:
        packet = self._tunnel.receive(datagram, source, now)
        if packet is not None:
            self._tun.write_packet(packet)

    def _receive_records(self, session: Session, wire: ReceiveBuffer, span: Span, source: Endpoint, now: float) -> None:
        """Decrypt a range of datagrams of one session, and write their frames to the TUN device."""
        size = (span.end - span.first - 1) * wire.size + span.tail
        opener = session.opener
        is_ours = False
        opened = opener.losses.opened
        for frame in opener.open(wire, span):
            if not is_ours and not self._tunnel.count_received(session, size, source, now):
                opener.control_frames = []
                return
            is_ours = True
            self._admit_and_write(frame, session, now)
        frames = opener.control_frames
        opener.control_frames = []
        if frames:
            self._handle_control_frames(session, frames, 0 if is_ours else size, source, now)
        elif not is_ours and opener.losses.opened != opened:
            self._tunnel.count_received(session, size, source, now, is_data=False)
        self.feedback.exchange_reports(session, now)
        if now >= opener.reassembler.due:
            self.feedback.send_requests(session, opener, now)

    def _receive_control_frame(self, session: Session, length: int, source: Endpoint, now: float) -> None:
        """Handle a control frame in a single datagram."""
        opener = session.opener
        plain = opener.open_control_frame(self._wire, length)
        if plain is None:
            return
        if plain[:1] != _RETRANSMIT:
            self._handle_control_frames(session, (plain,), length, source, now)
        elif self._tunnel.count_received(session, length, source, now, is_data=False):
            self.feedback.retransmit(session, plain, now)
        if now >= opener.losses.earliest_report:
            self.feedback.exchange_reports(session, now)

    def _handle_control_frames(
        self, session: Session, frames: Sequence[bytes], size: int, source: Endpoint, now: float
    ) -> None:
        """Handle the control frames that a peer sent.

        `size` is the number of received bytes that must still be added to the traffic statistics.
        """
        if size:
            is_data = any(map(control_frames.is_data, frames))
            is_probe = not is_data and frames[0][:1] != _RETRANSMIT
            if not self._tunnel.count_received(session, size, source, now, is_data=is_data, is_probe=is_probe):
                return
        for plain in frames:
            self._handle_control_frame(session, plain, source, now)

    def _handle_control_frame(self, session: Session, plain: bytes, source: Endpoint, now: float) -> None:
        """Handle a control frame. Datagrams inside a RELAYED frame are treated like directly received ones."""
        kind = plain[0] if plain else 0
        if kind == control_frames.RELAY:
            self._underlay.forward(session, plain, source)
        elif kind == control_frames.RELAYED:
            found = self._underlay.unwrap(session, plain, source)
            if found is not None:
                relayed, via = found
                self._receive_many(ReceiveBuffer.copy(relayed.wire, relayed.size), via, now)
        elif kind == control_frames.RETRANSMIT:
            self.feedback.retransmit(session, plain, now)
        else:
            self._tunnel.receive_control_frame(session, plain, source, now)
