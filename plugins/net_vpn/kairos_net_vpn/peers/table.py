"""The tunnel's lookup tables. They find a peer by public key, VPN address or subnet, and a session by its index.

The agent's messages and handshakes change them. The packet path only reads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kairos_core import Prefix
from kairos_core.net.prefixes import Prefixes
from kairos_net_vpn.host.prefixes import Inside
from kairos_net_vpn.peers.flow_cache import FlowCache, HostFlow
from kairos_net_vpn.peers.peer import Peer, PendingHandshake, Session
from kairos_net_vpn.records.headers import MIN_INDEX

MAX_PEERS = 4096
"""Maximum peers in the table, more than any address pool in use has. Bounds the memory that a flood of ledger entries
can use."""
MAX_HOST_FLOWS = 2 * MAX_PEERS
"""Maximum hosts with a cached flow, 0.3 KB each. Bounds the memory that a scan of all pod addresses can use."""
MAX_PREVIOUS = 3
"""Maximum previous sessions of a peer. If both nodes initiate, each renewal creates two sessions: so there are two old
ones, and the new one that the peer has initiated."""


class Table:
    def __init__(self, entropy: Callable[[int], bytes], inside: Inside) -> None:
        self.inside = inside
        self._addresses: dict[bytes, Peer] = {}
        self._holders: dict[Prefix, Peer] = {}
        self._prefixes: Prefixes[Peer] | None = None  # None in the usual case, when no subnet is routed
        self._pod_holders: dict[Prefix, Peer] = {}
        self._pods: Prefixes[Peer] | None = None
        self.sessions: dict[int, Session] = {}
        self.flows = FlowCache(has_routes=bool(inside.routes))
        """The flow cache. Each change of the tables clears it."""
        self.pending: dict[int, PendingHandshake] = {}
        self._peers: dict[bytes, Peer] = {}
        self._entropy = entropy

    def __iter__(self) -> Iterator[Peer]:
        return iter(self._peers.values())

    def __len__(self) -> int:
        return len(self._peers)

    def find(self, public: bytes) -> Peer | None:
        return self._peers.get(public)

    def add(self, peer: Peer) -> None:
        self._peers[peer.remote.public] = peer

    def remove(self, public: bytes) -> None:
        """Remove a peer with its sessions and routes. An unknown peer is ignored."""
        peer = self._peers.pop(public, None)
        if peer is None:
            return
        self.forget_sessions(peer)
        self.drop_pending(peer)
        self.set_routes(peer, frozenset())

    def find_route(self, packet: bytes | memoryview) -> Peer | None:
        """Return the peer for the destination of a packet; None without one.

        The caller has checked that the packet has a whole IPv4 or IPv6 header. A datagram of the tunnel itself is never
        routed to a network behind a peer: it would enter the tunnel again and again, larger each time.
        """
        destination = bytes(packet[16:20] if packet[0] >> 4 == 4 else packet[24:40])
        peer = self._addresses.get(destination) or self.find_pod(destination)
        if peer is not None or self._prefixes is None or self.inside.is_own_datagram(packet):
            return peer
        return self._prefixes.find(destination)

    def find_host(self, address: bytes) -> Peer | None:
        """Return the peer that has this packed VPN address."""
        return self._addresses.get(address)

    def find_pod(self, address: bytes) -> Peer | None:
        """Return the peer whose pod network contains this packed address."""
        return self._pods.find(address) if self._pods is not None else None

    def cache_host(self, host: tuple[bytes, bytes], host_flow: HostFlow) -> None:
        """Cache the session for packets to a peer or to one of its pods, unless those packets need MSS clamping."""
        peer = host_flow.session.peer
        hosts = self.flows.hosts
        if not (peer.has_subnets or self.inside.routes) and peer is (self.find_host(host[1]) or self.find_pod(host[1])):
            if len(hosts) >= MAX_HOST_FLOWS:
                hosts.clear()
            hosts[host] = host_flow

    def set_own_pods(self, pods: tuple[Prefix, ...]) -> None:
        """Set the networks of this node's pods: from now on the tunnel admits packets for them."""
        self.inside.carry(pods)
        self.flows.clear()
        for peer in self:
            peer.admitted.clear()

    def set_routes(
        self,
        peer: Peer,
        addresses: frozenset[bytes],
        routes: tuple[Prefix, ...] = (),
        standby: tuple[Prefix, ...] = (),
        pods: tuple[Prefix, ...] = (),
    ) -> None:
        """Assign VPN addresses (binary) and subnets to a peer, and remove them from any other peer that had them.

        Packets from `standby` are admitted from the peer. Packets to them go to another peer, which has the route.
        """
        self.flows.clear()
        for address in peer.addresses - addresses:
            if self._addresses.get(address) is peer:
                del self._addresses[address]
        for address in addresses:
            holder = self._addresses.get(address)
            if holder is not None and holder is not peer:
                holder.addresses -= {address}
                holder.admitted.clear()
            self._addresses[address] = peer
        peer.addresses = addresses
        peer.admitted.clear()
        behind = routes + standby + pods
        peer.allowed_prefixes = self.inside.sources(behind) if behind else None
        peer.has_subnets = bool(routes or standby)
        if routes != peer.routes:
            self._prefixes = _replace(self._holders, peer, peer.routes, routes)
            peer.routes = routes
        if pods != peer.pods:
            self._pods = _replace(self._pod_holders, peer, peer.pods, pods)
            peer.pods = pods

    def new_index(self) -> int:
        """Return an unused session index. It is random, so it reveals nothing about our sessions.

        It is above WireGuard's message types, since a record has its index where those have the type.
        """
        while True:
            index = int.from_bytes(self._entropy(4), "little")
            if index >= MIN_INDEX and index not in self.sessions and index not in self.pending:
                return index

    def add_pending(self, pending: PendingHandshake) -> None:
        """Store a handshake that we initiated. It replaces an earlier one with the same peer."""
        self.drop_pending(pending.peer)
        pending.peer.pending = pending
        self.pending[pending.index] = pending

    def drop_pending(self, peer: Peer) -> None:
        if peer.pending is not None:
            del self.pending[peer.pending.index]
            peer.pending = None

    def add_next(self, session: Session) -> None:
        """Store the session from a handshake that this node answered. It becomes active when the peer first uses it."""
        self.flows.clear()
        peer = session.peer
        self._retire(peer.next)
        peer.next = session
        self.sessions[session.index] = session

    def confirm(self, session: Session, expired_before: float = 0.0) -> None:
        """Make a session the peer's `current` session. Its others become `previous`, or are erased if they expired.

        If both nodes initiate, the peer may be sending in any of them. The kernel's WireGuard keeps only one, and so
        loses the data of a round trip.
        """
        self.flows.clear()
        peer = session.peer
        others = sorted((old for old in peer.sessions() if old is not session), key=lambda old: -old.born)
        previous = tuple(old for old in others[:MAX_PREVIOUS] if old.born >= expired_before)
        for old in others[len(previous) :]:
            self._retire(old)
        peer.previous = previous
        peer.current = session
        peer.next = None
        self.sessions[session.index] = session

    def forget_sessions(self, peer: Peer) -> None:
        self.flows.clear()
        for session in peer.sessions():
            self._retire(session)
        peer.previous = ()
        peer.current = None
        peer.next = None

    def _retire(self, session: Session | None) -> None:
        if session is not None:
            del self.sessions[session.index]


def _replace(
    holders: dict[Prefix, Peer], peer: Peer, before: tuple[Prefix, ...], after: tuple[Prefix, ...]
) -> Prefixes[Peer] | None:
    """Replace the subnets that are routed to a peer. Return the new lookup table, or None if it would be empty."""
    for prefix in before:
        if holders.get(prefix) is peer:
            del holders[prefix]
    holders.update(dict.fromkeys(after, peer))
    return Prefixes(holders) if holders else None
