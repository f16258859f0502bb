"""Detects failed members: probes one per second, retries through peers, and marks a member suspect before dead.

Source: Das, Gupta, Motivala 2002, "SWIM", sections 3.1 and 4.2. Each second this node pings one live member, in the
order of `probe_targets`. A member that does not answer is pinged again, also through HELPERS other members. After one
second it becomes a suspect, and is declared dead unless it refutes that in time. Two ideas come from Dadgar, Phillips,
Currey 2018, "Lifeguard" (arXiv:1707.00788): a suspect is notified first, and a node does not suspect others because of
its own stalls. An answer after the timeout still counts, and lengthens the timeouts (`late_answers`).
Members on metered links send and get fewer probes (`metered_probes`).
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection
from itertools import count
from math import inf
from random import Random

from kairos_core.errors import ProtocolError
from kairos_core.gossip.callbacks import ProbeCallbacks
from kairos_core.gossip.late_answers import MAX_DELAY, LateAnswers
from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.membership_updates import UpdateQueue
from kairos_core.gossip.metered_probes import MAX_INTERVAL, metered_turn
from kairos_core.gossip.probe_targets import HELPERS, MAX_RELAYS, ask_for_help, distances, needs_witness, review_witness
from kairos_core.gossip.relayed_probes import RelayedProber
from kairos_core.gossip.wire import Ack, Life, MembershipUpdate, Ping, Probe, Reached, Updates
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter

PROBE_INTERVAL = 1.0
"""Seconds between probes (2 x 86 bytes each), and until one has failed. A lower value detects failures sooner."""

DIRECT_TIMEOUT = 0.4
"""Seconds without an ACK until a member is pinged again, also indirectly. A higher value suits slow links."""

PROBE_BURST = 256
"""Maximum extra probes per second: of new members, and of all dead ones after one has returned. With a higher value a
joining node confirms a large network sooner, in larger bursts."""

SUSPECT_PROBERS = 64
"""Approximate number of peers that probe a suspect themselves. A higher value declares fewer live members dead under
heavy packet loss, and costs that many probes per suspicion."""

DEAD_PROBE_PAUSE = 3.0
"""Minimum seconds between probes of all dead members, so that a flapping peer cannot cause endless probing."""

MAX_MISSES = 4
"""Unanswered probes in a row after which a member that was never alive counts as dead."""

MISSES_BEFORE_STREAM = 2
"""Unanswered probes after which we open a stream to a member that is not alive: it may not know our tag yet."""

STREAM_RATE = 8.0
"""Streams per second that are requested after unanswered probes. When many machines start together, answers are late
rather than lost, and a handshake with each machine would delay them further."""

STREAM_BURST = 16.0
"""Streams that are requested in one burst after unanswered probes."""

MAX_TIMER_DELAY = 0.5
"""Seconds by which a timer may be late. Beyond that this process was stalled, and answers may be in its socket."""

UPDATE_FANOUT = 3
"""Peers to which membership updates are pushed immediately; probes carry them to the rest. More need fewer hops."""


class FailureDetector:
    """Detects which members are alive, and reports each change to `callbacks`."""

    def __init__(
        self, membership: Membership, random: Random, ours: bytes, callbacks: ProbeCallbacks, drops: Counter[str]
    ) -> None:
        self.incarnation = 0
        self._callbacks = callbacks
        self._relayed = RelayedProber(random, self._ping, callbacks.find_detour, callbacks.addresses)
        self._table = membership
        self._random = random
        self._ours = ours
        self._send = callbacks.send
        self._drops = drops
        self._queue = UpdateQueue()
        self._next_round = 0.0
        self._metered_turn = -1
        self._next_dead = 0.0
        self._tried_dead = -1e9
        self._burst_ends = 0.0
        self._burst = 0
        self._agenda: list[tuple[float, int, MemberState]] = []
        self._order = count()
        self._relays: dict[int, tuple[MemberState, int, Address, float]] = {}
        self._stream_limiter = RateLimiter(STREAM_RATE, STREAM_BURST)
        self._late = LateAnswers()

    # -- inputs -------------------------------------------------------------------------------------------------

    def begin(self, member: MemberState, now: float) -> None:
        """Start probing a member that has just appeared in the ledger."""
        member.next_probe = now
        member.timeout_scale = max(member.timeout_scale, self._late.shared_scale)
        self._schedule(member)

    def saw(self, member: MemberState, address: Address | None, now: float, incarnation: int | None = None) -> None:
        """Record that a member is alive. `address` is where its answer came from, or None if it came indirectly."""
        was_alive = member.alive
        was_dead = member.life is Life.DEAD
        if self._table.saw(member, now, incarnation):
            self._broadcast(member.update, now)
        # Regular rounds take over once we know its incarnation, without which peers would ignore our suspicion.
        member.end_probe()
        member.next_probe = inf if member.incarnation else now
        self._schedule(member)
        if address is not None:
            member.prefer(address, now)
            member.witness = None
        if not was_alive:
            self._callbacks.lived(member)
        if was_dead:
            self._probe_all_dead(now, member.witness)

    def receive_ping(self, member: MemberState, ping: Ping, source: Address, now: float) -> None:
        """Answer a ping. Unless the sender is known to be alive, ping it back, because the ping may be a replay."""
        self.receive_updates(ping.updates, now)
        self._compare(member, ping, now)
        piggybacked = self._queue.to_carry(_update_of(member))
        self._send(Ack(ping.nonce, self.incarnation, self._callbacks.digest(), piggybacked), source)
        if member.life is not Life.ALIVE:
            member.learn([source])
            if member.probe is None:
                self.begin(member, now)
        self._relayed.test(member, source)

    def receive_push(self, member: MemberState, source: Address, now: float) -> None:
        """Probe the sender of pushed ledger entries (a PUSH message), unless the sender is known to be alive.

        The addresses that a member behind a NAT publishes in the ledger may be unreachable from here.
        """
        if not member.alive and member.address != source:
            member.prefer(source, now)
            member.probe = None
            self.begin(member, now)
        self._relayed.test(member, source)

    def receive_ack(self, member: MemberState, ack: Ack, source: Address, now: float) -> None:
        """Handle an ACK. Raises ProtocolError (replayed) if its nonce matches none of our pings."""
        relay = self._relays.pop(ack.nonce, None)
        if relay is not None and relay[0] is member:
            self._send(Reached(relay[1], ack.incarnation, member.tag), relay[2])
        elif ack.nonce == member.search:
            member.search = None
        elif member.probe is not None and member.probe[0] == ack.nonce:
            member.took(now - member.probed_at)
            self._late.record(member, (now - member.probed_at) / PROBE_INTERVAL, now)
            member.probe = None
            member.overdue = ()
        else:
            self._accept_late(member, ack, now)
        self.saw(member, source, now, ack.incarnation)
        self.receive_updates(ack.updates, now)

    def _accept_late(self, member: MemberState, ack: Ack, now: float) -> None:
        """Accept the first late answer to a probe that has already ended. Raises ProtocolError (replayed)."""
        delay = now - dict(member.overdue).get(ack.nonce, -inf)
        if delay > MAX_DELAY or ack.incarnation < member.incarnation:
            raise ProtocolError(Drop.REPLAYED, "ack")
        member.overdue = ()
        self._late.record(member, delay / PROBE_INTERVAL, now)

    def receive_probe(self, asking: Probe, source: Address, now: float) -> None:
        """Ping a member on behalf of a peer whose own pings to that member went unanswered."""
        member = self._table.by_tag(asking.tag)
        if member is None or member.address is None or len(self._relays) >= MAX_RELAYS:
            return
        nonce = self._random.getrandbits(32)
        self._relays[nonce] = (member, asking.nonce, source, now + PROBE_INTERVAL * member.timeout_scale)
        self._ping(member, nonce, member.address)
        if self._table.size > SUSPECT_PROBERS:  # our own round may not reach the member for minutes
            self._probe_later(member, now)

    def receive_reached(self, reached: Reached, now: float, helper: MemberState | None = None) -> None:
        """Handle a REACHED message, in which `helper` reports that a member has answered our indirect probe.

        Raises ProtocolError (replayed).
        """
        member = self._table.by_tag(reached.tag)
        if member is None or member.probe is None or member.probe[0] != reached.nonce:
            raise ProtocolError(Drop.REPLAYED, "reached")
        if helper is not None and needs_witness(member):
            member.witness = helper
        member.is_direct = False
        self.saw(member, None, now, reached.incarnation)

    def receive_updates(self, items: tuple[MembershipUpdate, ...], now: float) -> None:
        """Apply membership updates from peers, and refute those that declare this node suspect or dead."""
        for update in items:
            member = self._table.by_tag(update.tag)
            if update.tag == self._ours:
                self._refute(update, now)
            elif member is not None:
                self._apply_update(member, update, now)

    def _refute(self, update: MembershipUpdate, now: float) -> None:
        if update.life is not Life.ALIVE and self.incarnation <= update.incarnation < (1 << 32) - 1:
            self.incarnation = update.incarnation + 1
            self._broadcast(MembershipUpdate(Life.ALIVE, self.incarnation, self._ours), now)

    def _apply_update(self, member: MemberState, update: MembershipUpdate, now: float) -> None:
        before = member.life
        try:
            if not self._table.believe(member, update, now):
                self._recheck_outdated(member, update, now)
                return
        except ProtocolError as error:
            self._drops[error.drop] += 1
            return
        if member.life is update.life:
            self._broadcast(update, now)
        if (
            member.life is Life.SUSPECT
            and before is Life.ALIVE
            and self._random.random() * self._table.size < SUSPECT_PROBERS
        ):
            spread = 0.0 if update.life is Life.DEAD else self._table.suspicion - PROBE_INTERVAL
            member.next_probe = now + spread * self._random.random()
        if member.life is Life.DEAD and before is not Life.DEAD:
            self._lost(member, now)
        if member.alive and before is Life.DEAD:
            member.next_probe = inf
            self._callbacks.lived(member)
            self._probe_all_dead(now)
        self._schedule(member)

    def _recheck_outdated(self, member: MemberState, update: MembershipUpdate, now: float) -> None:
        """Probe a member if a peer reports it as suspect or dead, but the report is outdated.

        The member has refuted the report, but may have died since. A node that received the refutation rejects the
        older update, and would otherwise detect the death only in its own round: after up to one second per member.
        """
        is_outdated = update.life is not Life.ALIVE and update.incarnation < member.incarnation
        is_due = member.probe is None and member.next_probe == inf and now - member.heard > PROBE_INTERVAL
        if is_outdated and is_due and member.life is Life.ALIVE:
            # In a large network, spread the pings so that hundreds do not arrive together.
            spread = self._table.suspicion if self._table.size > SUSPECT_PROBERS else 0.0
            member.next_probe = now + spread * self._random.random()
            self._schedule(member)

    def _compare(self, sender: MemberState, ping: Ping, now: float) -> None:
        """Probe a member if a ping's membership checksum shows that the sender and this node disagree on its state."""
        member = self._table.odd_one(ping.nonce, ping.census)
        if member is not None and member is not sender and not member.alive:
            member.witness = sender
        self._probe_later(member, now)

    def _probe_later(self, member: MemberState | None, now: float) -> None:
        """Schedule a probe of a member that may be alive or dead.

        The probe is cancelled if a membership update or an ACK arrives first.
        """
        if member is not None and member.probe is None and member.next_probe == inf:
            member.next_probe = now + self._table.suspicion * (1.0 + self._random.random())
            self._schedule(member)

    def _probe_all_dead(self, now: float, witness: MemberState | None = None) -> None:
        """Probe all dead members when one of them comes back, because one link failure may have hidden them all."""
        if now < self._tried_dead + DEAD_PROBE_PAUSE:
            return
        self._tried_dead = now
        for member in list(self._table.dead.values()):
            member.next_probe = min(member.next_probe, now)
            member.witness = member.witness or witness
            self._schedule(member)

    # -- time ---------------------------------------------------------------------------------------------------

    def next_timer(self) -> float:
        """Return when `handle_timer` is next due (monotonic seconds)."""
        while self._agenda and self._agenda[0][0] != self._agenda[0][2].due:
            heapq.heappop(self._agenda)  # the member was rescheduled since
        agenda = self._agenda[0][0] if self._agenda else inf
        rounds = self._next_round if self._table.size > 1 else inf
        dead = self._next_dead if self._table.dead else inf
        return min(agenda, rounds, dead, self._queue.due)

    def handle_timer(self, now: float, unix_now: float) -> None:
        """Send the probes and updates that are due. Declare a suspected member dead if its timeout has expired."""
        while self._agenda and self._agenda[0][0] <= now:
            due, _, member = heapq.heappop(self._agenda)
            if due == member.due and self._table.members.get(member.peer) is member:
                self._run_due(member, now)
        if now >= self._next_round and self._table.size > 1:
            self._next_round = now + PROBE_INTERVAL
            self._relays = {nonce: relay for nonce, relay in self._relays.items() if relay[3] > now}
            self._late.update(self._table.members.values(), now)
            self._start_round(now, unix_now)
        if now >= self._next_dead and self._table.dead:
            self._probe_dead(now)
        for items in self._queue.to_push(now):
            for member in self.some_living(UPDATE_FANOUT):
                if member.address:
                    self._send(Updates(items), member.address)

    def some_living(self, wanted: int, without: Collection[PeerId | None] = ()) -> list[MemberState]:
        """Return up to `wanted` random live members."""
        places = range(self._table.size - 1)
        drawn = self._random.sample(places, min(len(places), wanted + len(without)))
        return [member for member in map(self._table.living, drawn) if member.peer not in without][:wanted]

    def _start_round(self, now: float, unix_now: float) -> None:
        """Probe the next member of the usual schedule, and that of the schedule for metered links if it is due."""
        table = self._table
        slow_turn = metered_turn(unix_now, table.size - 1)
        for distance in distances(int(unix_now / PROBE_INTERVAL), table.size - 1):
            member = table.ahead(distance)
            if _needs_probe(member, now) and not (slow_turn and self._is_metered(member)):
                self._start(member, now)
                break
        if slow_turn is None or slow_turn[0] == self._metered_turn:
            return
        self._metered_turn, distance = slow_turn
        member = table.ahead(distance)
        if self._is_metered(member) and _needs_probe(member, now):
            self._start(member, now)

    def _is_metered(self, member: MemberState) -> bool:
        """Return True if this node or the member is on a metered link."""
        return self._table.is_metered or member.is_metered

    def _probe_dead(self, now: float) -> None:
        """Probe one random dead member. All live nodes together send about two such probes per second."""
        pause = MAX_INTERVAL if all(map(self._is_metered, self._table.dead.values())) else PROBE_INTERVAL
        self._next_dead = now + min(30.0, pause * max(1.0, self._table.size / 2))
        member = self._random.choice(list(self._table.dead.values()))
        if member.probe is None:
            self._start(member, now)

    def _run_due(self, member: MemberState, now: float) -> None:
        """Run the probe and timeout actions that are due for one member, and schedule its next timer."""
        late = now - member.due
        if late > MAX_TIMER_DELAY and (member.probe or member.life is Life.SUSPECT):
            member.suspected = max(member.suspected, now - self._table.suspicion + PROBE_INTERVAL)
            if member.probe:
                # Hundreds of members may be unconfirmed, so an overloaded node spreads their probes over time.
                timeout = DIRECT_TIMEOUT if member.alive else PROBE_INTERVAL * (1.0 + self._random.random())
                member.probe = (member.probe[0], now + timeout, member.probe[2])
        if member.probe and member.probe[1] <= now:
            self._unanswered(member, now)
        if member.life is Life.SUSPECT and self._dead_at(member) <= now:
            self._table.become(member, Life.DEAD)
            self._broadcast(member.update, now)
            self._lost(member, now)
        if member.probe is None and member.next_probe <= now:
            if self._has_room(now):
                self._start(member, now)
            else:
                member.next_probe = self._burst_ends
        self._schedule(member)

    def _has_room(self, now: float) -> bool:
        if now >= self._burst_ends:
            self._burst_ends = now + PROBE_INTERVAL
            self._burst = 0
        self._burst += 1
        return self._burst <= PROBE_BURST

    def _start(self, member: MemberState, now: float) -> None:
        address = self._relayed.begin(member)  # None if its only address is also ours; a helper may still reach it
        nonce = self._random.getrandbits(32)
        is_last = member.life is Life.DEAD  # a dead member is pinged once, without a second try
        member.probe = (nonce, now + (PROBE_INTERVAL if is_last else DIRECT_TIMEOUT) * member.timeout_scale, is_last)
        member.next_probe = inf
        member.probed_at = now
        if address is not None:
            self._ping(member, nonce, address)
        if is_last:
            self._relayed.ping(member, nonce)
            ask_for_help(member, nonce, self._send)
        self._schedule(member)

    def _unanswered(self, member: MemberState, now: float) -> None:
        """Handle a probe timeout: retry with indirect probes, or fail the probe."""
        assert member.probe is not None
        nonce, _, is_last = member.probe
        # Move the address that did not answer to the end: another one may work.
        member.candidates = member.candidates[1:] + member.candidates[:1]
        if not is_last:
            self._relayed.ping(member, nonce)
            member.probe = (nonce, now + (PROBE_INTERVAL - DIRECT_TIMEOUT) * member.timeout_scale, True)
            if member.alive:
                self._ping_next_address(member, nonce)
                answered = member.last_source
                if answered and answered != member.probe_address and not answered.is_detour:
                    self._ping(member, nonce, answered)  # behind a NAT, no other address may work
                ask_for_help(member, nonce, self._send, self.some_living(HELPERS, without=(member.peer,)))
            elif self._has_room(now):
                self._ping_next_address(member, nonce)
                ask_for_help(member, nonce, self._send)
            return
        member.end_probe()
        member.misses += 1
        review_witness(member, self._table)
        if member.alive:
            if member.life is Life.ALIVE:
                self._table.suspect(member, now)
                self._broadcast(member.update, now)
            member.next_probe = now
        elif member.life is Life.UNKNOWN:
            member.next_probe = now + (member.misses - 1) * PROBE_INTERVAL
            if member.misses >= MAX_MISSES:
                member.next_probe = inf
                self._table.become(member, Life.DEAD)
        if member.misses == MISSES_BEFORE_STREAM and not member.alive:
            if self._stream_limiter.has(None, 1.0, now):
                self._stream_limiter.spend(None, 1.0, now)
                self._callbacks.call(member)
            else:
                member.misses -= 1  # retry after the next miss

    def _lost(self, member: MemberState, now: float) -> None:
        member.next_probe = inf
        member.probe = None
        member.misses = 0
        self._next_dead = max(self._next_dead, now + PROBE_INTERVAL)
        self._callbacks.died(member)

    def _dead_at(self, suspect: MemberState) -> float:
        return suspect.suspected + self._table.suspicion * suspect.timeout_scale

    def _schedule(self, member: MemberState) -> None:
        suspicion = self._dead_at(member) if member.life is Life.SUSPECT else inf
        due = min(member.probe[1] if member.probe else member.next_probe, suspicion)
        if due != member.due and due < inf:
            heapq.heappush(self._agenda, (due, next(self._order), member))
        member.due = due

    def ping(self, member: MemberState, nonce: int) -> None:
        """Send a member a ping, if it has an address. The caller handles the answer."""
        if member.address is not None:
            self._ping(member, nonce, member.address)

    def _ping_next_address(self, member: MemberState, nonce: int) -> None:
        if member.probe_address is not None:
            self._ping(member, nonce, member.probe_address)

    def _ping(self, member: MemberState, nonce: int, address: Address) -> None:
        piggybacked = self._queue.to_carry(_update_of(member))
        self._send(Ping(nonce, self.incarnation, self._table.census(nonce), piggybacked), address)

    def _broadcast(self, update: MembershipUpdate, now: float) -> None:
        self._queue.add(update, self._table.size, now)


def _needs_probe(member: MemberState, now: float) -> bool:
    """Return False for a member that is being probed, or has just answered."""
    return member.probe is None and now - member.heard > PROBE_INTERVAL / 2


def _update_of(member: MemberState) -> MembershipUpdate | None:
    """Return the update that tells a member that this node considers it suspect or dead; otherwise None.

    The member can then reply that it is alive.
    """
    return member.update if member.life in (Life.SUSPECT, Life.DEAD) else None
