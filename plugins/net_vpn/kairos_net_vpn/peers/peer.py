"""The state of one peer: its addresses, its sessions, its timers. `Handshakes` and `PathSelection` decide.

A peer has up to three sessions, as in the kernel's WireGuard. A session is `next` from our response on, `current` once
the peer has used it, and `previous` as long as datagrams may arrive that were sealed before the change.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from kairos_core import Prefix, Prefixes
from kairos_net_vpn.peers.path import CHECK_AFTER, MAX_CANDIDATES, Path, Via
from kairos_net_vpn.peers.session import Session
from kairos_net_vpn.records.datagrams import WORD
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.fragment_buffer import BufferPool
from kairos_net_vpn.records.loss import LossEstimate
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.wireguard import spec
from kairos_net_vpn.wireguard.cookies import CookieJar
from kairos_net_vpn.wireguard.noise import HandshakeState, RemoteKeys
from kairos_net_vpn.wireguard.spec import Timing

Endpoint: TypeAlias = tuple[Any, ...]
"""A socket address of the underlay, as the socket module has it, or a Via. Only `Endpoints` looks into it."""


@dataclass(slots=True)
class PendingHandshake:
    """A handshake that we initiated, until the response arrives."""

    peer: Peer
    index: int
    handshake: HandshakeState


@dataclass(frozen=True, slots=True)
class PeerState:
    """The configuration of a peer, from a SetPeer message.

    With `is_eager` the tunnel makes a session without waiting for a packet. Packets for `routes` and `pods` go to the
    peer; packets from `standby` are accepted from it. `psk` None takes the network's. Every `keepalive` seconds we send
    the peer an empty packet (0: only when WireGuard's timers ask for one).
    """

    public: bytes
    candidates: tuple[Endpoint, ...]
    addresses: frozenset[bytes]
    is_eager: bool
    routes: tuple[Prefix, ...] = ()
    standby: tuple[Prefix, ...] = ()
    records: bool = False
    """Whether the peer opens records: then we send it records instead of WireGuard's transport datagrams."""
    psk: bytes | None = field(default=None, repr=False)
    keepalive: float = 0.0
    pods: tuple[Prefix, ...] = ()


class Peer:
    """The state of one peer. Times are monotonic seconds; NEVER means that a timer does not run."""

    __slots__ = (
        "addresses",
        "admitted",
        "allowed_prefixes",
        "attempts",
        "awaits_answer_since",
        "buffers",
        "candidates",
        "chacha",
        "cookie_jar",
        "current",
        "datagram_size",
        "drops",
        "endpoint",
        "forget_at",
        "greatest_timestamp",
        "has_keepalive_timer",
        "has_silence_timer",
        "has_subnets",
        "initiate_at",
        "is_eager",
        "last_handshake",
        "last_initiation_at",
        "loss",
        "min_retry_pause",
        "mtu",
        "next",
        "owes_answer_since",
        "path",
        "pending",
        "persistent_keepalive",
        "persistent_keepalive_at",
        "pods",
        "previous",
        "queued_packet",
        "received",
        "refused",
        "remote",
        "routes",
        "sent",
        "trying_since",
        "uses_records",
        "wake",
    )

    def __init__(self, remote: RemoteKeys, mtu: int) -> None:
        self.remote = remote
        self.cookie_jar = CookieJar(remote.public)
        self.mtu = mtu
        self.addresses: frozenset[bytes] = frozenset()
        self.routes: tuple[Prefix, ...] = ()  # networks behind the peer to which it has the route
        self.pods: tuple[Prefix, ...] = ()  # networks of the peer's pods
        self.allowed_prefixes: Prefixes[bool] | None = None  # networks behind the peer, from which it may send
        self.has_subnets = False  # whether networks other than pods are behind the peer: then the MSS is clamped
        self.admitted: dict[tuple[bytes, ...], int] = {}  # headers that were admitted; see dataplane/admission.py
        self.candidates: tuple[Endpoint, ...] = ()
        self.endpoint: Endpoint | None = None  # the endpoint in use: the source of its last authentic datagram
        self.persistent_keepalive = 0.0  # seconds between two persistent keepalives; 0: none
        self.min_retry_pause = 0.0  # seconds between initiations, while its responses come late
        self.is_eager = False  # whether to make a session without waiting for a packet
        # records
        self.uses_records = False  # whether the peer is a Kairos node, which opens records
        self.chacha = False  # whether we seal its records with ChaCha20-Poly1305
        # bytes in a datagram of a record, for this path
        self.datagram_size = (mtu + spec.TRANSPORT_OVERHEAD) // WORD * WORD
        self.loss = LossEstimate()
        self.path = Path()
        self.drops: Counter[VpnDrop] = Counter()  # the tunnel's
        self.buffers = BufferPool()  # the tunnel's
        # sessions
        self.current: Session | None = None
        self.previous: Session | None = None
        self.next: Session | None = None
        self.pending: PendingHandshake | None = None
        self.queued_packet: bytes | None = None  # the packet that waits for a session
        # handshake
        self.attempts = 0  # initiations without a response
        self.trying_since = NEVER
        self.greatest_timestamp = b""
        self.last_initiation_at = -NEVER
        self.last_handshake: float | None = None
        # timers
        self.initiate_at = NEVER  # when to send the next initiation
        self.forget_at = NEVER  # when to forget all sessions and their keys
        self.persistent_keepalive_at = NEVER  # when to send the next persistent keepalive
        self.wake = NEVER  # when to look at this peer again: the earliest of all its timers
        # two times from which timers follow: to store them costs the packet path less than to set timers
        self.owes_answer_since: float | None = None  # when the peer sent data, if we have sent nothing since
        self.awaits_answer_since: float | None = None  # when we sent data, if the peer has sent nothing since
        # whether `wake` covers the timers that follow from these two
        self.has_keepalive_timer = self.has_silence_timer = False
        # bytes on the wire
        self.sent = 0
        self.received = 0
        self.refused = 0  # datagrams and packets under the peer's sessions that were dropped

    def __repr__(self) -> str:
        return f"Peer({self.remote.public.hex()[:8]}, {len(self.addresses)} addresses)"

    def owns(self, source: bytes) -> bool:
        """Say whether this peer may send packets from a packed address (4 or 16 bytes): its own, or one behind it."""
        return source in self.addresses or (
            self.allowed_prefixes is not None and self.allowed_prefixes.find(source) is True
        )

    @property
    def relay(self) -> bytes | None:
        """The public key of the relay through which this peer is reached; None when it is reached directly."""
        return self.endpoint.relay if isinstance(self.endpoint, Via) else None

    def sessions(self) -> tuple[Session, ...]:
        return tuple(s for s in (self.current, self.previous, self.next) if s is not None)

    def destinations(self) -> tuple[Endpoint, ...]:
        """Return the endpoints for an initiation: the best one at the first attempt, then all."""
        known = dict.fromkeys((self.endpoint, *self.candidates) if self.endpoint else self.candidates)
        return tuple(known)[: 1 if self.attempts == 0 else MAX_CANDIDATES]

    def count_sent(self, size: int, *, data_at: float | None = None) -> None:
        """Count a datagram that was sent to the peer. `data_at` is the time if it carries data."""
        self.sent += size
        self.owes_answer_since = None
        if data_at is not None and self.awaits_answer_since is None:
            self.awaits_answer_since = data_at
            self.wake = self.wake if self.has_silence_timer else min(self.wake, data_at)

    def count_received(self, size: int, *, data_at: float | None = None) -> None:
        """Count an authentic datagram of the peer. `data_at` is the time if it carries data."""
        self.received += size
        self.awaits_answer_since = None
        if data_at is not None and self.owes_answer_since is None:
            self.owes_answer_since = data_at
            self.wake = self.wake if self.has_keepalive_timer else min(self.wake, data_at)

    def keep_alive(self, interval: float, now: float) -> None:
        """Send the peer a persistent keepalive in each interval (0: none).

        In WireGuard any other datagram delays the next keepalive. Here none does, since that would cost time for each
        datagram; the keepalive costs 32 bytes in an interval.
        """
        if interval != self.persistent_keepalive:
            self.persistent_keepalive = interval
            self.persistent_keepalive_at = now + interval if interval else NEVER
            self.wake = min(self.wake, self.persistent_keepalive_at)

    @property
    def check_at(self) -> float:
        """When to check the path with PINGs: CHECK_AFTER seconds after unanswered data, then at `path.check_at`."""
        if self.path.check_at is not None:
            return self.path.check_at
        return (
            self.awaits_answer_since + CHECK_AFTER
            if self.uses_records and self.awaits_answer_since is not None
            else NEVER
        )

    def keepalive_at(self, timing: Timing) -> float:
        """When to send a keepalive, since the peer sent data and we have sent nothing."""
        return self.owes_answer_since + timing.keepalive if self.owes_answer_since is not None else NEVER

    def silence_at(self, timing: Timing) -> float:
        """When to begin a handshake, since we sent data and the peer has sent nothing."""
        return self.awaits_answer_since + timing.silence if self.awaits_answer_since is not None else NEVER

    def set_wake(self, timing: Timing) -> None:
        """Set `wake` to the earliest timer of this peer."""
        self.has_keepalive_timer, self.has_silence_timer = (
            self.owes_answer_since is not None,
            self.awaits_answer_since is not None,
        )
        silences = self.keepalive_at(timing), self.silence_at(timing), self.check_at
        others = self.initiate_at, self.forget_at, self.persistent_keepalive_at, self.path.probe_at, self.path.mtu.due
        self.wake = min(*silences, *others)
