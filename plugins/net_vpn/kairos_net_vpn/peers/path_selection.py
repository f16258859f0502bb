"""Path selection: chooses a peer's fastest endpoint or a relay, and sets its datagram size by the path MTU. No I/O.

A PING within the session proves that a path works in both directions. PINGs are sent when data gets no answer, when a
session is new, and every two seconds while a relay is in use. A direct endpoint that answers always replaces a relay.
It replaces another direct endpoint if it is clearly faster, or if the other one does not answer.

When data arrives from another source than the endpoint in use, that source becomes the endpoint, as in WireGuard. But a
relay does so only if our own path has not been proven for PROOF_LIFETIME: late datagrams must not undo a change.

There are two kinds of relays: another peer (Via), and a relay server, reached at a relayed address (`is_detour`). That
is a loopback address, so its round-trip time is not comparable. It is used when no direct endpoint answers.

`path_mtu.py` searches the path MTU; `kairos_core.VpnSettings.inner_mtu` chooses the MTU of the interface.

In a LAN of more than nine nodes, tunnels open on demand, except for eight that test the VPN and can relay. Tunnels to
peers outside the LAN always open in advance. Of two equally fast addresses, IPv4 wins, whose headers are smaller.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from kairos_net_vpn.peers.path import CHECK_AFTER, SentPing, Via
from kairos_net_vpn.peers.peer import Endpoint, Peer, Session
from kairos_net_vpn.peers.table import Table
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, WORD
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.wireguard.spec import OVERHEAD

CHECK_INTERVAL = 0.5
"""Seconds between rounds of PINGs while a path does not answer."""

QUICK_ROUNDS = 3
"""Rounds of PINGs after which the interval doubles each round. A peer that answers on no path is down or overloaded,
and more PINGs would make that worse."""

MAX_CHECK_INTERVAL = 4.0
"""The most seconds between two rounds of PINGs. Below that, the interval is at least twice the last round trip."""

MAX_ROUNDS = 6
"""Rounds without an answer after which the PINGs stop, until there is new data or a new handshake."""
PROBE_INTERVAL = 2.0
"""Seconds between PINGs to the direct endpoints of a peer that is reached through a relay."""

IDLE_AFTER = 60.0
"""Seconds without data after which a peer counts as idle."""

IDLE_PROBE_INTERVAL = 15.0
"""Replaces PROBE_INTERVAL for an idle peer."""

SETTLED_AFTER = 600.0
"""Seconds with a relay after which only large data keeps the PINGs at PROBE_INTERVAL. A kubelet's leases would keep
them there forever, at 6 MB a day for each endpoint."""

PROOF_LIFETIME = 3.0
"""Seconds for which a PONG proves that a path works."""
MAX_RTT_SHARE = 0.7
"""A direct endpoint replaces another one if its round-trip time is below this fraction of the other's."""
MAX_RTT_SHARE_LEANER = 1.4
"""Replaces MAX_RTT_SHARE for an endpoint with smaller headers (IPv4 instead of IPv6), which carries more data per
datagram. It is below 1 / MAX_RTT_SHARE, so that the choice does not flap between two endpoints."""
MAX_REFLEXIVE = 2
"""Maximum external endpoints of this node (as peers see it) that are published in the ledger."""
MAX_RELAYS = 3
"""Relays tried in one round, the lowest keys first; the next round tries the next ones."""


class MtuProbe(bytes):
    """A path MTU probe: a datagram that may not be fragmented."""


@dataclass(frozen=True, slots=True)
class UnderlayFacts:
    """The machine-dependent functions that path selection uses to inspect an endpoint.

    `headers` returns the bytes of IP and UDP headers, `describe` the endpoint as text. `loops` says whether a datagram
    to the endpoint would enter the tunnel, `is_detour` whether the endpoint is a relayed address.
    """

    headers: Callable[[Endpoint], int] = lambda endpoint: 48
    describe: Callable[[Endpoint], str] = field(default=lambda endpoint: f"{endpoint[0]}:{endpoint[1]}")
    loops: Callable[[Endpoint], bool] = lambda endpoint: False
    is_detour: Callable[[Endpoint], bool] = lambda endpoint: False


class PathSelection:
    """Chooses the endpoint of each Kairos peer. For a standard WireGuard peer, its last source address is used."""

    def __init__(
        self,
        table: Table,
        facts: UnderlayFacts,
        entropy: Callable[[int], bytes],
        usable: Callable[[Peer, float], bool],
    ) -> None:
        self.outbox: list[tuple[bytes, Endpoint]] = []
        self.reflexive: dict[bytes, str] = {}
        """This node's endpoint as each directly connected peer sees it, by the peer's public key."""
        self._table = table
        self._facts = facts
        self._entropy = entropy
        self._usable = usable

    # -- events from the tunnel

    def note_data_sent(self, peer: Peer, now: float) -> None:
        """Schedule a connectivity check and a path MTU search, because data was sent and the peer has not replied."""
        path = peer.path
        if path.check_at == NEVER:  # the PINGs had stopped: one more round
            path.check_at = now + CHECK_AFTER
            path.rounds = min(path.rounds, MAX_ROUNDS - 1)
        peer.wake = min(peer.wake, now + CHECK_AFTER)
        if path.mtu.is_idle and type(peer.endpoint) is not Via:
            path.mtu.resume(now)
            peer.wake = now

    def note_received(self, peer: Peer, source: Endpoint, now: float) -> None:
        """Record an authenticated datagram from a peer, which makes a path check unnecessary.

        After unanswered PINGs only a PONG ends the check, since the other direction may be down. A datagram from
        another source proves nothing about the endpoint in use.
        """
        path = peer.path
        if source == peer.endpoint:
            path.received_at = now
            if not path.rounds:
                path.check_at = None
        elif peer.awaits_answer_since is not None:
            path.check_at = peer.check_at

    def follow(self, peer: Peer, source: Endpoint, now: float) -> None:
        """Set a peer's endpoint to the source address of its data. Raises Refused (looped, relay_forged)."""
        check_relay_target(source, peer)
        if self._is_relayed(source):
            if not self._follows_relay(peer, source, now):
                return
        elif self._facts.loops(source):
            raise Refused(VpnDrop.LOOPED)
        self._use(peer, source, now)

    def _follows_relay(self, peer: Peer, source: Endpoint, now: float) -> bool:
        current = peer.endpoint
        path = peer.path
        if type(current) is Via and type(source) is Via and source.relay < current.relay:
            return True  # the nodes use different relays: both switch to the one with the lower key
        if self._is_relayed(current):
            return now >= path.received_at + PROOF_LIFETIME
        return current is None or now >= path.proven_at + PROOF_LIFETIME

    def _is_relayed(self, endpoint: Endpoint | None) -> bool:
        """Return True if an endpoint goes through a relaying peer or a relay server."""
        return type(endpoint) is Via or (endpoint is not None and self._facts.is_detour(endpoint))

    def start_search(self, peer: Peer, now: float) -> None:
        """Look for the fastest endpoint of a peer with a new session."""
        if peer.uses_records and peer.endpoint is not None:
            path = peer.path
            is_relayed = self._is_relayed(peer.endpoint)
            if not is_relayed:
                path.proven_at = now
            path.used_at = max(path.used_at, now - IDLE_AFTER + PROBE_INTERVAL)
            if is_relayed or len(peer.candidates) > 1:
                self._schedule_probe(peer, now)

    def try_candidates(self, peer: Peer, now: float) -> None:
        """Probe a peer's newly learned endpoints, if the peer is currently reached through a relay."""
        if self._is_relayed(peer.endpoint):
            self._schedule_probe(peer, now)

    def search_mtu(self, peer: Peer, now: float) -> None:
        """Restart path MTU discovery for a peer, because large datagrams seem to get lost."""
        if peer.uses_records and type(peer.endpoint) is not Via:
            peer.path.mtu.start(now)
            peer.wake = min(peer.wake, peer.path.mtu.due)

    def relays(self, peer: Peer, turn: int, now: float) -> list[Endpoint]:
        """Return a few paths to a peer through relays. Each higher value of `turn` selects the next relays."""
        able = sorted(other.remote.public for other in self._table if other is not peer and self.can_relay(other, now))
        first = turn * MAX_RELAYS % len(able) if able else 0
        chosen = (able[first:] + able[:first])[:MAX_RELAYS]
        return [Via(relay, peer.remote.public) for relay in chosen]

    def can_relay(self, peer: Peer, now: float) -> bool:
        """Return True if a peer can be a relay: it must be a directly reachable Kairos node with a session."""
        is_direct = peer.endpoint is not None and type(peer.endpoint) is not Via
        return peer.uses_records and is_direct and self._usable(peer, now)

    def forget(self, public: bytes) -> None:
        self.reflexive.pop(public, None)

    def reflexive_endpoints(self) -> tuple[str, ...]:
        """Return this node's endpoints as its peers see them, with the most often reported one first.

        Behind a NAT, others can reach us there. An endpoint needs two peers that report it, so one lying peer has no
        effect; unless only one peer reports any.
        """
        reports = Counter(text for text in self.reflexive.values() if text)
        least = min(2, reports.total())
        ranked = sorted((-count, text) for text, count in reports.items() if count >= least)
        return tuple(text for _, text in ranked[:MAX_REFLEXIVE])

    # -- control frames from peers

    def receive_ping(self, session: Session, plain: bytes, source: Endpoint, now: float) -> None:
        """Send a PONG to the source of a PING. Raises Refused (malformed, probe_flood, looped, relay_forged)."""
        token = control_frames.token_of(plain)
        peer = session.peer
        check_relay_target(source, peer)
        if not peer.path.answers.allow(None, now):
            raise Refused(VpnDrop.PROBE_FLOOD)
        is_direct = not self._is_relayed(source)
        if is_direct and self._facts.loops(source):
            raise Refused(VpnDrop.LOOPED)
        seen = self._facts.describe(source) if is_direct else ""
        self._send(session, control_frames.encode_pong(token, seen), source)
        # A PING that came directly shows an endpoint that may replace the relay. Only a PONG proves it.
        if is_direct and source != peer.path.ping_source:
            peer.path.ping_source = source
            if self._is_relayed(peer.endpoint):
                self._ping(peer, source, now)

    def receive_pong(self, session: Session, plain: bytes, now: float) -> None:
        """Handle a PONG: mark the path of the matching PING as working. Raises Refused (malformed, unasked)."""
        peer = session.peer
        path = session.peer.path
        ping = path.pings.pop(control_frames.token_of(plain), None)
        if ping is None:
            raise Refused(VpnDrop.UNASKED)
        if not self._is_relayed(ping.endpoint):
            self.reflexive[peer.remote.public] = control_frames.text_of(plain)
        if ping.size:
            peer.loss.note_probe_answer()
            if ping.endpoint == peer.endpoint:
                path.mtu.acknowledge(ping.size)
                self._set_datagram_size(peer)
            return
        self._use_if_better(peer, ping.endpoint, now - ping.at, now)

    def _use_if_better(self, peer: Peer, endpoint: Endpoint, rtt: float, now: float) -> None:
        """Switch a peer to an endpoint that has answered a PING, if that endpoint is better than the current one."""
        path = peer.path
        current = peer.endpoint
        if endpoint != current:
            if self._is_relayed(endpoint):
                # A relay is the last resort: the path in use must have missed a whole round of PINGs.
                is_better = current is None or path.rounds > 1
            else:
                was_measured = path.rtt is not None and now < path.proven_at + PROOF_LIFETIME
                share = MAX_RTT_SHARE_LEANER if self._has_smaller_headers(endpoint, current) else MAX_RTT_SHARE
                is_faster = was_measured and rtt < (path.rtt or 0.0) * share
                is_better = current is None or self._is_relayed(current) or path.rounds > 0 or is_faster
            if not is_better:
                return
            self._use(peer, endpoint, now)
        # Only large data is a reason: most TCP exchanges end with an ACK, which nothing answers.
        if path.rounds == 1 and path.is_large_unanswered and rtt < CHECK_INTERVAL:
            self.search_mtu(peer, now)  # a small PING was answered but the data was not: it may be too large
        path.rtt = rtt
        path.proven_at = now
        path.received_at = now
        path.check_at = None
        path.rounds = 0

    def _has_smaller_headers(self, endpoint: Endpoint, current: Endpoint | None) -> bool:
        """Return True if a direct endpoint needs smaller IP headers than the peer's current direct endpoint."""
        if current is None or type(current) is Via:
            return False
        return self._facts.headers(endpoint) < self._facts.headers(current)

    def _use(self, peer: Peer, endpoint: Endpoint, now: float) -> None:
        path = peer.path
        peer.endpoint = endpoint
        path.chosen_at = now
        path.rtt = None
        path.proven_at = -NEVER
        path.received_at = now
        path.mtu.forget()
        peer.has_silence_timer = False  # so the next data starts the timer, and a search of the path MTU
        self._set_datagram_size(peer)
        if self._is_relayed(endpoint):
            self._schedule_probe(peer, now + PROBE_INTERVAL)

    def _set_datagram_size(self, peer: Peer) -> None:
        """Set the size of a peer's datagrams from its path MTU, or from the interface's MTU while that is unknown."""
        endpoint = peer.endpoint
        if endpoint is None or type(endpoint) is Via:
            size = peer.mtu + OVERHEAD - 48  # the larger headers: IPv6 and UDP
        else:
            size = (peer.path.mtu.found or peer.mtu + OVERHEAD) - self._facts.headers(endpoint)
        # The format of records needs datagrams whose size is a multiple of WORD.
        peer.datagram_size = size // WORD * WORD

    # -- time

    def handle_timer(self, peer: Peer, now: float) -> None:
        """Send the PINGs that are due to a peer."""
        path = peer.path
        if min(peer.check_at, path.probe_at, path.mtu.due) > now:
            return
        if not self._usable(peer, now):
            path.stop_timers()
            return
        if peer.check_at <= now:
            if path.rounds < MAX_ROUNDS or path.used_at > peer.check_at - CHECK_AFTER:
                self._check(peer, now)
            else:  # no new data
                path.check_at = NEVER if peer.awaits_answer_since is None else now + CHECK_AFTER
        if path.probe_at <= now:
            self._probe(peer, now)
        if path.mtu.due <= now:
            self._probe_sizes(peer, now)

    def _check(self, peer: Peer, now: float) -> None:
        """Send a round of PINGs to all endpoints of a peer. From the second round on, also send them through relays."""
        path = peer.path
        path.is_large_unanswered = path.large_sent_at >= path.received_at
        path.rounds += 1
        endpoints = [*self._direct_endpoints(peer), *filter(self._facts.is_detour, peer.candidates)]
        if path.rounds > 1:
            endpoints += self.relays(peer, path.rounds - 2, now)
        if peer.endpoint is not None:
            endpoints = [peer.endpoint, *endpoints]
        for endpoint in dict.fromkeys(endpoints):
            self._ping(peer, endpoint, now)
        backoff = CHECK_INTERVAL * 2 ** max(0, min(path.rounds, MAX_ROUNDS) - QUICK_ROUNDS)
        path.check_at = now + min(MAX_CHECK_INTERVAL, max(backoff, 2 * (path.rtt or 0.0)))

    def _probe(self, peer: Peer, now: float) -> None:
        """Send PINGs to a peer's direct endpoints, to find a better endpoint than the current one."""
        path = peer.path
        is_relayed = self._is_relayed(peer.endpoint)
        for endpoint in self._direct_endpoints(peer):
            self._ping(peer, endpoint, now)
        path.probe_at = NEVER
        if is_relayed:
            busy_at = path.used_at if now < path.chosen_at + SETTLED_AFTER else path.large_sent_at
            path.probe_at = now + (PROBE_INTERVAL if now < busy_at + IDLE_AFTER else IDLE_PROBE_INTERVAL)

    def _probe_sizes(self, peer: Peer, now: float) -> None:
        endpoint = peer.endpoint
        search = peer.path.mtu
        if endpoint is None or type(endpoint) is Via:
            search.due = NEVER
            return
        if now > peer.path.used_at + IDLE_AFTER:
            search.stop()
            return
        if peer.path.rounds:  # not even small PINGs get an answer
            search.due = now + MAX_CHECK_INTERVAL
            return
        headers = self._facts.headers(endpoint)
        for size in search.sizes_to_probe(now):
            self._ping(peer, endpoint, now, size, size - headers)
        search.due = max(search.due, now + min(MAX_CHECK_INTERVAL, 2 * (peer.path.rtt or 0.0)))
        self._set_datagram_size(peer)

    def _direct_endpoints(self, peer: Peer) -> list[Endpoint]:
        """Return the direct endpoints of a peer, without duplicates."""
        endpoints: list[Endpoint] = list(peer.candidates)
        if peer.path.ping_source is not None:
            endpoints.append(peer.path.ping_source)
        if peer.endpoint is not None:
            endpoints.insert(0, peer.endpoint)
        return [endpoint for endpoint in dict.fromkeys(endpoints) if not self._is_relayed(endpoint)]

    def _ping(self, peer: Peer, endpoint: Endpoint, now: float, size: int = 0, datagram: int = 0) -> None:
        if peer.current is None:
            return
        token = self._entropy(control_frames.TOKEN)
        peer.path.note_ping(token, SentPing(endpoint, size, now))
        if size:
            peer.loss.note_probe()
        plain = control_frames.encode_ping(token, datagram - HEADER_SIZE - TAG)
        self._send(peer.current, plain, endpoint, is_probe=bool(size))

    def _send(self, session: Session, plain: bytes, endpoint: Endpoint, *, is_probe: bool = False) -> None:
        sealed = b"".join(session.sealer.seal_control_frame(plain, 1 << 16))
        session.peer.sent += len(sealed)
        self.outbox.append((MtuProbe(sealed) if is_probe else sealed, endpoint))

    def _schedule_probe(self, peer: Peer, at: float) -> None:
        peer.path.probe_at = min(peer.path.probe_at, at)
        peer.wake = min(peer.wake, at)


def check_relay_target(source: Endpoint, peer: Peer) -> None:
    """Raise Refused (relay_forged) if a relay names a different sender than the peer that encrypted the datagram."""
    if type(source) is Via and source.target != peer.remote.public:
        raise Refused(VpnDrop.RELAY_FORGED)
