"""Compares the kernel's WireGuard peers with the wanted ones, and chooses the endpoint of each. Pure.

The kernel keeps one endpoint for each peer, and follows the peer when that roams. So this module only chooses one where
nothing is heard.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from kairos_core import Address, Prefix
from kairos_net_wireguard.roster import WantedPeer

REJECT_AFTER = 180.0
"""Seconds after which a session carries no datagram any more (WireGuard's paper, section 6.1)."""
SILENT_AFTER = 210.0
"""Seconds without a handshake or data after which another endpoint is tried: a session that is kept alive is renewed
within REJECT_AFTER and one keepalive. Lowering it below that leaves endpoints that work."""
ATTEMPT = 11.0
"""Seconds for which an endpoint is tried. The kernel sends a handshake every 5 s, so it gets two at least. Lowering it
to less than 5 s skips endpoints; raising it finds a peer with several addresses later."""


@dataclass(frozen=True, slots=True)
class KernelPeer:
    """A peer as the kernel has it. `handshake` is the wall time of the last one, 0 before the first."""

    key: bytes
    psk: bytes = field(default=b"", repr=False)
    endpoint: Address | None = None
    allowed: frozenset[Prefix] = frozenset()
    keepalive: int = 0
    handshake: float = 0.0
    sent: int = 0
    received: int = 0


@dataclass(frozen=True, slots=True)
class KernelState:
    """The WireGuard interface as the kernel has it."""

    index: int
    port: int
    peers: Mapping[bytes, KernelPeer] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PeerChange:
    """A change to one peer of the kernel's WireGuard device; None leaves a value as it is."""

    key: bytes
    is_removed: bool = False
    psk: bytes | None = field(default=None, repr=False)
    endpoint: Address | None = None
    allowed: frozenset[Prefix] | None = None
    keepalive: int | None = None


def changes(
    wanted: Mapping[bytes, WantedPeer], endpoints: Mapping[bytes, Address], state: KernelState
) -> Iterator[PeerChange]:
    """Yield what makes the kernel's peers the wanted ones; nothing when they are.

    Removals come first: an allowed IP belongs to one peer, and the kernel moves it to whoever was given it last.
    """
    for key in state.peers.keys() - wanted.keys():
        yield PeerChange(key, is_removed=True)
    for key, peer in wanted.items():
        known = state.peers.get(key, KernelPeer(key))
        endpoint = endpoints.get(key)
        change = PeerChange(
            key,
            psk=peer.psk if known.psk != peer.psk else None,
            endpoint=endpoint if endpoint != known.endpoint else None,
            allowed=peer.allowed if known.allowed != peer.allowed else None,
            keepalive=peer.keepalive if known.keepalive != peer.keepalive else None,
        )
        if key not in state.peers or change != PeerChange(key):
            yield change


@dataclass(slots=True)
class _Peer:
    signs: tuple[float, int] = (0.0, 0)  # the last handshake, and the bytes received
    heard_at: float | None = None
    tried: Address | None = None
    tried_at: float = 0.0


class EndpointSelection:
    """Chooses the next endpoint of each peer that is not heard. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._peers: dict[bytes, _Peer] = {}

    def choose(self, wanted: Mapping[bytes, WantedPeer], state: KernelState, now: float) -> dict[bytes, Address]:
        """Return the endpoints to set; a peer that is heard, or has none to try, keeps the kernel's."""
        self._peers = {key: self._peers.get(key, _Peer()) for key in wanted}
        chosen = {}
        for key, peer in wanted.items():
            memory, known = self._peers[key], state.peers.get(key, KernelPeer(key))
            self._note(memory, known, now)
            is_heard = memory.heard_at is not None and now < memory.heard_at + SILENT_AFTER
            if peer.endpoints and not is_heard:
                chosen[key] = self._next(memory, peer.endpoints, now)
        return chosen

    @staticmethod
    def _note(memory: _Peer, known: KernelPeer, now: float) -> None:
        signs = known.handshake, known.received
        if known.handshake and signs != memory.signs:
            memory.heard_at = now
        memory.signs = signs

    @staticmethod
    def _next(memory: _Peer, endpoints: tuple[Address, ...], now: float) -> Address:
        if memory.tried not in endpoints:
            memory.tried, memory.tried_at = endpoints[0], now
        elif now >= memory.tried_at + ATTEMPT:
            following = (endpoints.index(memory.tried) + 1) % len(endpoints)
            memory.tried, memory.tried_at = endpoints[following], now
        assert memory.tried is not None
        return memory.tried
