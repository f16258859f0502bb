"""The flow cache: one look-up replaces routing, session selection and validation for a known packet flow. No I/O.

Cached flows depend on routes, sessions and admitted headers. `table.py` clears the cache when one of these changes. The
packet path checks everything else at each use: time, endpoints, and the sizes of datagrams and groups.

The cache makes a stream 8 % faster.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from kairos_net_vpn.peers.peer import Peer, Session
from kairos_net_vpn.records.bundle_template import BundleTemplate, with_frames
from kairos_net_vpn.records.ciphers import Decrypt
from kairos_net_vpn.records.datagrams import WORD, ReceiveBuffer
from kairos_net_vpn.records.header_template import HeaderTemplate, TemplateViews
from kairos_net_vpn.records.layout import RecordLayout
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.vnet import GSO_ECN, GSO_TCPV4, GSO_UDP_L4, PLAIN_IPV4, VNET_HEADER

MAX_FLOWS = 64
"""Maximum cached flows in each direction; 1 KB each. Raising it helps when many streams have many packet sizes."""
MAX_BUNDLE_TEMPLATES = 8
"""Maximum templates of a bundle flow, one for each datagram length; 2 KB each. Raising it helps when lengths vary."""
HOST_FIELDS = struct.Struct("<10xc15x4s")
"""The fields of an IPv4 frame that identify its host: version and header length, and the destination."""
MIN_HOST_FRAME = HOST_FIELDS.size
TCP_FLOW_FIELDS = struct.Struct("<11s8xB6x4s12xB")
UDP_FLOW_FIELDS = struct.Struct("<11s8xB6x4s13x")
"""The fields that, with the length, decide the session and the layout of an IPv4 super-packet: virtio header, version
and header length, protocol, destination, and the length of the TCP header."""
TCP_ADMISSION_FIELDS = struct.Struct("<14s5xB2x8s12xB")
UDP_ADMISSION_FIELDS = struct.Struct("<14s5xB2x8s13x")
"""The fields that, with the length, decide whether an IPv4 super-packet is admitted: those above, the source, and the
length in the IP header."""
_KINDS = frozenset({GSO_TCPV4, GSO_TCPV4 | GSO_ECN, GSO_UDP_L4})

type FlowKey = tuple[int, tuple[bytes | int, ...]]


class HostFlow(NamedTuple):
    """A flow cache entry with the session for packets to one host.

    The entry expires at `until`: when the keys are renewed or the session ends.
    """

    session: Session
    peer: Peer
    until: float


class OutboundFlow(NamedTuple):
    """A flow cache entry with the session and datagram layout for outgoing GSO packets.

    `members` is the number of datagrams in each encrypted chunk.

    Valid until `until`, as long as the peer's sizes of datagrams and groups do not change.
    """

    session: Session
    peer: Peer
    until: float
    sealer: Sealer
    members: int
    layout: RecordLayout


class InboundFlow(NamedTuple):
    """A flow cache entry for received GSO packets that were encrypted as a single chunk.

    Matching packets have the same length and the same first 8 bytes.

    A frame whose header fields `traits` equal `admitted` needs no further check.
    """

    session: Session
    opener: Opener
    peer: Peer
    until: float
    views: TemplateViews
    decrypt: Decrypt
    traits: struct.Struct
    admitted: tuple[bytes | int, ...]

    def admits(self, session: Session, frame: memoryview) -> bool:
        """Return True if a frame with the same headers already passed validation in this session."""
        return session is self.session and self.traits.unpack_from(frame) == self.admitted


class BundleFlow(NamedTuple):
    """A flow cache entry for received datagrams that contain several small packets.

    A datagram is matched by its first 8 bytes. Only the first datagram of each batch that the peer sends can match.
    """

    session: Session
    opener: Opener
    peer: Peer
    until: float
    decrypt: Decrypt
    templates: dict[int, BundleTemplate | None]
    """Templates by datagram length; None for a length that was seen only once."""


class FlowCache:
    """The cached flows. The packet path reads the dictionaries directly, to avoid the cost of a method call."""

    __slots__ = ("bundles", "has_routes", "hosts", "inbound", "outbound")

    def __init__(self, *, has_routes: bool) -> None:
        self.has_routes = has_routes
        """Whether this node routes subnets. Then no inbound flow is cached, since each packet needs MSS clamping."""
        self.hosts: dict[tuple[bytes, ...], HostFlow] = {}
        self.outbound: dict[FlowKey, OutboundFlow] = {}
        self.inbound: dict[tuple[int, int, int], InboundFlow] = {}
        """Inbound flows by the first word of a receive, its length, and the size of its datagrams."""
        self.bundles: dict[int, BundleFlow] = {}
        """Bundle flows by the first word of a datagram: session index, kind, members, member and group."""

    def clear(self) -> None:
        self.hosts.clear()
        self.outbound.clear()
        self.inbound.clear()
        self.bundles.clear()

    def cache_outbound(self, frame: memoryview, key: FlowKey, flow: OutboundFlow) -> None:
        """Cache the session and datagram layout of an outgoing GSO packet, if later packets of its flow can reuse them.

        The caller has checked that its host has a cached flow.
        """
        if is_plain(frame):
            if len(self.outbound) >= MAX_FLOWS:
                self.outbound.clear()
            self.outbound[key] = flow

    def cache_bundles(self, wire: ReceiveBuffer, session: Session, until: float) -> None:
        """Add a flow cache entry for a received datagram that contains several small packets.

        Only the first datagram of each batch that the peer sends is cached.
        """
        peer = session.peer
        (kind, _, _, group) = wire.octets[4:WORD]
        if session is peer.current and not group:
            if len(self.bundles) >= MAX_FLOWS:
                self.bundles.clear()
            opener = session.opener
            self.bundles[wire.words[0]] = BundleFlow(session, opener, peer, until, opener.decrypt_of(kind), {})

    def cache_template(
        self, flow: BundleFlow, template: BundleTemplate, length: int, frames: Sequence[memoryview]
    ) -> None:
        """Cache where each frame starts and ends in a valid datagram.

        The positions are cached only if a datagram of the same length was seen before.
        """
        templates = flow.templates
        if length in templates:
            is_simple = not (flow.peer.has_subnets or self.has_routes)
            templates[length] = with_frames(template, frames) if is_simple else None
        else:
            if len(templates) >= MAX_BUNDLE_TEMPLATES:
                templates.clear()
            templates[length] = None

    def cache_inbound(
        self, wire: ReceiveBuffer, match: tuple[Session, float, HeaderTemplate], frame: memoryview
    ) -> None:
        """Cache the session and headers of a received GSO packet, `frame`, that has passed validation.

        Does so only for a record of one group whose traits have all fields that decide its admission. `match` is the
        session, the time until which the flow is valid, and the template that matched.
        """
        session, until, template = match
        peer = session.peer
        is_simple = not (peer.has_subnets or self.has_routes) and is_plain(frame) and session is peer.current
        if template.groups > 1 or not is_simple:
            return
        if len(self.inbound) >= MAX_FLOWS:
            self.inbound.clear()
        opener = session.opener
        traits = UDP_ADMISSION_FIELDS if frame[1] == GSO_UDP_L4 else TCP_ADMISSION_FIELDS
        self.inbound[wire.words[0], wire.length, wire.size] = InboundFlow(
            session,
            opener,
            peer,
            until,
            template.views(wire, frame),
            opener.decrypt_of(template.kind),
            traits,
            traits.unpack_from(frame),
        )


def is_plain(frame: memoryview) -> bool:
    """Return True if a frame is a TCP or UDP GSO packet over IPv4 without IP options, as the flow cache requires."""
    return len(frame) >= TCP_ADMISSION_FIELDS.size and frame[1] in _KINDS and frame[VNET_HEADER] == PLAIN_IPV4


def flow_key(octets: memoryview, length: int) -> FlowKey:
    """Return the flow cache key of a GSO packet of `length` bytes. `octets` must have at least 43 bytes."""
    return length, (UDP_FLOW_FIELDS if octets[1] == GSO_UDP_L4 else TCP_FLOW_FIELDS).unpack_from(octets)
