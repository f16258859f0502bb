"""Runs the WireGuard handshakes with all peers and selects their sessions. No I/O: messages are put in `outbox`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kairos_net_vpn.peers.path import Via
from kairos_net_vpn.peers.path_selection import check_relay_target
from kairos_net_vpn.peers.peer import Endpoint, Peer, PendingHandshake, Session
from kairos_net_vpn.peers.table import Table
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.wireguard import noise, spec
from kairos_net_vpn.wireguard.cookies import CookieChecker
from kairos_net_vpn.wireguard.noise import LocalKeys, SessionKeys
from kairos_net_vpn.wireguard.spec import Timing

RELAY_AFTER_ATTEMPTS = 2
"""After this many unanswered handshake initiations, relays are tried too. The second is sent 0.25 s after the first and
the third 0.5 s later, so this is after 0.75 s."""

FEW_PEERS = 8
"""With more peers than this, a LAN tunnel without a queued packet tries relays late. When many machines start together,
responses are delayed rather than blocked, and relaying would multiply the load."""

UNUSED_RELAY_AFTER_ATTEMPTS = 7
"""Handshake attempts, which take 20 s, after which such a tunnel tries relays."""

RECENT_INITIATIONS = 256
"""Handshake initiations remembered in each direction, to time a late response, and to avoid a key exchange for
duplicates that arrive over other paths."""

PEER_HOSTS_LIFETIME = 1.0
"""Seconds between updates of the peers' hosts in the cookie checker. A peer that is added during a flood may wait this
long for a cookie."""


@dataclass(frozen=True, slots=True)
class Environment:
    """The tunnel's sources of randomness and wall-clock time: `os.urandom` and `time.time`, or fakes in tests.

    `host_of` returns the host of an endpoint, the key of its rate limit for handshakes.
    """

    entropy: Callable[[int], bytes]
    unix_now: Callable[[], float]
    host_of: Callable[[Endpoint], bytes] = lambda endpoint: str(endpoint[0]).encode()


class Handshakes:
    """Establishes sessions with peers, and renews them before they expire."""

    def __init__(self, local: LocalKeys, table: Table, timing: Timing, environment: Environment) -> None:
        self.local = local
        self.outbox: list[tuple[bytes, Endpoint]] = []
        """Datagrams to send, at most a few for each peer. The caller empties this list after each call."""
        self._table = table
        self._timing = timing
        self._environment = environment
        self._cookie_checker = CookieChecker(local.public, environment.entropy)
        self._last_stamp = b""
        self._sent: dict[int, tuple[Peer, float]] = {}  # our recent initiations by index, with their times
        self._accepted: dict[bytes, Peer] = {}  # recent initiations, without mac2
        self._hosts_expire_at = float("-inf")
        self.relays: Callable[[Peer, int, float], list[Endpoint]] = lambda peer, turn, now: []
        """Returns a few relayed paths to a peer, different ones for each attempt."""

    # -- initiations to peers

    def start(self, peer: Peer, now: float, *, everywhere: bool = False) -> None:
        """Begin a handshake, unless one is in progress. If `everywhere` is set, contact all endpoints at once."""
        if peer.trying_since == NEVER:
            peer.trying_since = now
            peer.attempts = 1 if everywhere else 0
            self.initiate(peer, now)

    def retry_now(self, peer: Peer, now: float) -> None:
        """Restart a handshake that is in progress, whose next attempt may be many seconds away."""
        if peer.trying_since != NEVER:
            peer.trying_since = now
            peer.attempts = 1
            self._schedule(peer, now)

    def initiate(self, peer: Peer, now: float) -> VpnDrop | None:
        """Send a handshake initiation and schedule the next one.

        After Timing.attempt seconds, drops the queued packet and returns the drop reason.
        """
        if peer.trying_since == NEVER:
            peer.trying_since = now
            peer.attempts = 0
        given_up = now >= peer.trying_since + self._timing.attempt
        lost = VpnDrop.NO_SESSION if given_up and peer.queued_packet is not None else None
        if given_up:
            peer.queued_packet = None
        if given_up and not peer.is_eager:
            self._stop_trying(peer)
            return lost
        self._send_initiation(peer, now)
        pause = self._timing.idle_retry if given_up else self._pause(peer.attempts)
        peer.attempts += 1
        self._schedule(peer, now + max(pause, peer.min_retry_pause) + self._jitter())
        return lost

    def ensure_session(self, peer: Peer, now: float) -> None:
        """Schedule a handshake if the peer should always have a session (`is_eager`) and has none.

        The node with the lower public key initiates immediately, the other one after Timing.yield_first.
        """
        is_waiting = peer.trying_since != NEVER or peer.initiate_at != NEVER
        if peer.is_eager and not is_waiting and not self.has_session(peer, now):
            goes_first = self.local.public < peer.remote.public
            self._schedule(peer, now if goes_first else now + self._timing.yield_first)

    def has_session(self, peer: Peer, now: float) -> bool:
        return peer.current is not None and now < peer.current.born + self._timing.reject_after

    def _send_initiation(self, peer: Peer, now: float) -> None:
        destinations = list(peer.destinations())
        if self._may_use_relays(peer):
            destinations += self.relays(peer, peer.attempts - RELAY_AFTER_ATTEMPTS, now)
        if not destinations:
            return
        index = self._table.new_index()
        seed = self._environment.entropy(32)
        stamp = self._stamp()
        message, handshake = noise.initiate(self.local, peer.remote, seed=seed, timestamp=stamp, index=index)
        self._table.add_pending(PendingHandshake(peer, index, handshake))
        _remember(self._sent, index, (peer, now))
        message = peer.cookie_jar.add_mac2(message, now)
        for endpoint in dict.fromkeys(destinations):
            self.outbox.append((message, endpoint))
            peer.count_sent(len(message))

    def _may_use_relays(self, peer: Peer) -> bool:
        if not peer.uses_records or peer.attempts < RELAY_AFTER_ATTEMPTS:
            return False
        is_needed = peer.queued_packet is not None or peer.current is not None or peer.persistent_keepalive
        if is_needed or len(self._table) <= FEW_PEERS:
            return True
        return peer.is_eager and peer.attempts >= UNUSED_RELAY_AFTER_ATTEMPTS

    def _pause(self, attempts: int) -> float:
        retries = self._timing.retries
        return retries[attempts] if attempts < len(retries) else self._timing.rekey_timeout

    def _jitter(self) -> float:
        return self._timing.jitter * int.from_bytes(self._environment.entropy(2)) / 65536

    def _schedule(self, peer: Peer, at: float) -> None:
        peer.initiate_at = at
        peer.wake = min(peer.wake, at)

    def _stop_trying(self, peer: Peer) -> None:
        self._table.drop_pending(peer)
        peer.trying_since = peer.initiate_at = NEVER
        peer.attempts = 0
        peer.min_retry_pause = 0.0

    def _stamp(self) -> bytes:
        """Return a handshake timestamp that is later than all earlier ones, even if the clock was set back."""
        stamp = noise.tai64n(self._environment.unix_now())
        if stamp <= self._last_stamp:
            stamp = (int.from_bytes(self._last_stamp) + 1).to_bytes(12)
        self._last_stamp = stamp
        return stamp

    # -- handshake messages from peers

    def is_flooded(self, initiation: bytes, source: Endpoint, now: float) -> bool:
        """Return True if a handshake initiation must be dropped unread, because too many are arriving."""
        if not self._cookie_checker.is_exhausted(initiation, now):
            return False
        self._update_peer_hosts(now)
        return not self._cookie_checker.has_reply_for(self._host_of(source), now)

    def _update_peer_hosts(self, now: float) -> None:
        """Refresh the list of known peer addresses, which have their own rate limit for cookie replies.

        The list is refreshed at most once per PEER_HOSTS_LIFETIME.
        """
        if now >= self._hosts_expire_at:
            self._hosts_expire_at = now + PEER_HOSTS_LIFETIME
            places = (place for peer in self._table for place in (peer.endpoint, *peer.candidates) if place)
            # Relays are rate-limited by their public key. Only a peer with a session can relay.
            self._cookie_checker.peer_hosts = {
                *map(self._host_of, places),
                *(peer.remote.public for peer in self._table),
            }

    def _host_of(self, source: Endpoint) -> bytes:
        return source.relay if isinstance(source, Via) else self._environment.host_of(source)

    def receive_initiation(self, message: bytes, source: Endpoint, now: float) -> Peer:
        """Respond to a handshake initiation. If the message is rejected, raise Refused and store nothing.

        Its source does not become the peer's endpoint, since the message may be a replay from before our start. The
        peer's first datagram under the new session shows its endpoint.
        """
        noise.check(self.local, message, spec.INITIATION_SIZE)
        self._check_cookie(message, source, now)
        if (sender := self._accepted.get(message[: -spec.MAC])) and self._table.find(sender.remote.public) is sender:
            check_relay_target(source, sender)
            return self._refuse_stale(sender, now)
        initiation = noise.read_initiation(self.local, message)
        peer = self._table.find(initiation.public)
        if peer is None:
            raise Refused(VpnDrop.UNKNOWN_PEER)
        check_relay_target(source, peer)
        stamp = noise.authenticate(initiation, peer.remote)
        if stamp <= peer.greatest_timestamp:
            return self._refuse_stale(peer, now)
        if now < peer.last_initiation_at + self._timing.flood:
            raise Refused(VpnDrop.FLOODED)
        peer.greatest_timestamp = stamp
        peer.last_initiation_at = now
        _remember(self._accepted, message[: -spec.MAC], peer)
        index = self._table.new_index()
        seed = self._environment.entropy(32)
        response, keys = noise.respond(peer.remote, initiation, seed=seed, index=index)
        self._table.add_next(Session(peer, keys, index=index, is_initiator=False, now=now))
        self._schedule_forgetting(peer, now)
        self.outbox.append((peer.cookie_jar.add_mac2(response, now), source))
        peer.count_received(len(message))
        peer.count_sent(len(response))
        return peer

    def _refuse_stale(self, peer: Peer, now: float) -> Peer:
        """Reject an authenticated initiation whose timestamp is not newer than an earlier one.

        Soon after the earlier one it is a duplicate, since a peer sends each initiation to several endpoints. Later it
        is a replay, or the peer restarted with its clock set back. Then we initiate, so that a restarted peer gets a
        session immediately. A replay can cause one such handshake per `rekey_timeout`.
        """
        peer.drops[VpnDrop.STALE_TIMESTAMP] += 1
        is_near = now < peer.last_initiation_at + self._timing.rekey_timeout
        if not is_near and (peer.current is None or now >= peer.current.born + self._timing.rekey_timeout):
            self.start(peer, now)
        return peer

    def receive_response(self, message: bytes, source: Endpoint, now: float) -> Peer:
        """Finish a handshake that we initiated. Raises Refused for an invalid response; the handshake stays open."""
        noise.check(self.local, message, spec.RESPONSE_SIZE)
        pending = self._table.pending.get(noise.receiver_of(message))
        if pending is None:
            self._slow_down(noise.receiver_of(message), now)
            raise Refused(VpnDrop.UNKNOWN_INDEX)
        self._check_cookie(message, source, now)
        keys = noise.read_response(self.local, pending.handshake, message)
        pending.peer.count_received(len(message))
        self._finish(pending, keys, now)
        return pending.peer

    def _slow_down(self, index: int, now: float) -> None:
        """Increase the handshake retry interval, because a response arrived only after the next retry was sent.

        The response itself is useless, since a responder keeps only the keys of the newest initiation.
        """
        peer, sent_at = self._sent.pop(index, (None, now))
        if peer is not None and peer.pending is not None:
            peer.min_retry_pause = min(self._timing.idle_retry, 2 * (now - sent_at))
            peer.initiate_at = max(peer.initiate_at, now + peer.min_retry_pause / 2)

    def _check_cookie(self, message: bytes, source: Endpoint, now: float) -> None:
        """Raise Refused (cookie, flooded) if the cookie checker rejects a handshake message.

        With `cookie`, a cookie reply is in the outbox.
        """
        reply = self._cookie_checker.admit(message, repr(source).encode(), self._host_of(source), now)
        if reply is not None:
            self.outbox.append((reply, source))
            raise Refused(VpnDrop.COOKIE)

    def receive_cookie(self, message: bytes, now: float) -> None:
        """Store the cookie that an overloaded peer sent in reply to our handshake message. Raises Refused.

        Sends nothing: the next initiation at its usual time has the cookie (paper, section 5.4.7).
        """
        if len(message) != spec.COOKIE_SIZE:
            raise Refused(VpnDrop.TRUNCATED if len(message) < spec.COOKIE_SIZE else VpnDrop.MALFORMED)
        index = noise.receiver_of(message)
        named = self._table.pending.get(index) or self._table.sessions.get(index)
        if named is None:
            raise Refused(VpnDrop.UNKNOWN_INDEX)
        named.peer.cookie_jar.receive_reply(message, now)

    def _finish(self, pending: PendingHandshake, keys: SessionKeys, now: float) -> None:
        session = Session(pending.peer, keys, index=pending.index, is_initiator=True, now=now)
        self._stop_trying(pending.peer)
        self.confirm(session, now)

    def confirm(self, session: Session, now: float) -> None:
        """Make a session the peer's current session, once both nodes are known to have its keys."""
        peer = session.peer
        self._table.confirm(session, now - self._timing.reject_after)
        self._stop_trying(peer)
        self._schedule_forgetting(peer, now)
        peer.last_handshake = now

    def send_queued(self, peer: Peer, now: float) -> None:
        """Send the packet that was queued during the handshake. If none was queued, the initiator sends a keepalive."""
        session = peer.current
        packet = peer.queued_packet
        if session is None or peer.endpoint is None:
            return
        peer.queued_packet = None
        if packet is not None or session.is_initiator:
            datagram = session.seal(packet or b"")
            self.outbox.append((datagram, peer.endpoint))
            peer.count_sent(len(datagram), data_at=now if packet else None)

    def _schedule_forgetting(self, peer: Peer, now: float) -> None:
        """Set the timer that erases all keys once no session is usable (WireGuard paper, section 6.3)."""
        peer.forget_at = now + 3 * self._timing.reject_after
        peer.wake = min(peer.wake, peer.forget_at)


def _remember[Key, Value](recent: dict[Key, Value], key: Key, value: Value) -> None:
    recent[key] = value
    if len(recent) > RECENT_INITIATIONS:
        del recent[next(iter(recent))]
