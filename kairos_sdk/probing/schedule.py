"""Decides when a node opens ports and when it sends probes, within the limits for its whole site. No I/O.

Times are monotonic seconds. Gossip and the VPN each have their own schedules, and so their own limits.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from kairos_core.model import Address
from kairos_core.net.rate_limit import RateLimiter
from kairos_sdk.probing.requests import Request
from kairos_sdk.probing.view import GRACE, PUNCH_TIME, Durations, View, is_dialer

ENTRY_LIFETIME = 30.0
"""Seconds for which a router keeps an entry that gets no reply. This is Linux's `nf_conntrack_udp_timeout`."""

ROUND_INTERVAL = 18.0
"""Seconds after which a listener opens the same ports again. Some routers forget them after 20."""

MAX_ROUNDS = 4
"""Rounds of one attempt. The other site may read the offer only after a minute."""

ATTEMPT_TIME = (MAX_ROUNDS - 1) * ROUND_INTERVAL + ENTRY_LIFETIME

BACKOFF = (30.0, 120.0, 480.0, 1800.0, 3600.0)
"""Seconds before the next attempt for a member, after each failure. The last value repeats."""

FAILURE_BURST = 8
FAILURE_RATE = 1 / 300
"""Failed attempts per second for all members together, after FAILURE_BURST. Forged requests cannot cause more."""

PROBE_BURST = 256
PROBE_RATE = 25.0
"""Probes per second from all dialers of a site, after PROBE_BURST. Each takes an entry in the site's NAT."""

SETTLE_TIME = 8.0
"""Seconds that a new path has to start working, before the dialer looks for another."""

MAX_PATHS = 3
"""Paths that a dialer tries for one offer."""


@dataclass(slots=True, eq=False)
class Opening:
    """A listener's attempt for one other site. The ports are opened each time that `rounds` grows."""

    target: str
    last_round: float
    rounds: int = 1
    has_path: bool = False


class _Failure(NamedTuple):
    attempts: int
    retry_at: float


_NO_FAILURE = _Failure(0, -inf)


class _Asker(NamedTuple):
    member: bytes
    host: str
    run: int


class ListenSchedule:
    """Serves one other site at a time. The next one waits until the router has forgotten the ports of the last."""

    def __init__(self) -> None:
        self.opening: Opening | None = None
        self._host = ""
        self._indirect = Durations()
        self._asking = Durations()
        self._listed_offers = Durations()
        self._turn_at = -inf
        self._failures: dict[_Asker, _Failure] = {}
        self._budget = RateLimiter(FAILURE_RATE, FAILURE_BURST)

    def update(self, view: View, now: float) -> None:
        """Start, continue or end `opening`."""
        if view.own.host != self._host:  # the router has a new address, and so a new table
            self._host = view.own.host
            self.opening = None
            self._failures.clear()
        askers = self._askers(view, now)
        has_turn = self._has_turn(view, now)
        if self.opening is not None:
            self._continue(self.opening, askers, now)
        elif askers and has_turn and self._budget.has(None, 1, now):
            first = min(askers, key=lambda each: (self._failure(each).attempts, -self._asking.of(each, now)))
            self.opening = Opening(first.host, now)

    def _askers(self, view: View, now: float) -> list[_Asker]:
        """Return the members that ask this site for an offer, and may get one now."""
        self._indirect.update(view.indirect, now)
        partners = {_Asker(member, each.host, each.run): each for member, each in view.partners.items()}
        self._failures = {asker: failure for asker, failure in self._failures.items() if asker in partners}
        askers = [asker for asker, request in partners.items() if self._is_due(asker, request, view.own, now)]
        self._asking.update(askers, now)
        return askers

    def _is_due(self, asker: _Asker, request: Request, own: Request, now: float) -> bool:
        if own.host not in request.wanted or not is_dialer(request, own):
            return False
        wait = GRACE if request.is_symmetric else PUNCH_TIME
        return self._indirect.of(asker.member, now) >= wait and now >= self._failure(asker).retry_at

    def _has_turn(self, view: View, now: float) -> bool:
        """Return True if this node is its site's listener, and no other machine of the site has open ports."""
        # A neighbor that does not answer may only be busy. Or it has crashed, and its offer stays listed.
        listed = [each.offer for each in view.listed.values() if each.host == view.own.host and each.offer]
        self._listed_offers.update(listed, now)
        is_taken = any(each.offer for each in view.neighbors)
        is_taken |= any(self._listed_offers.of(offer, now) < ENTRY_LIFETIME for offer in listed)
        if is_taken or view.listeners.get(view.own.host) != view.me:
            self._turn_at = now + GRACE
        return now >= self._turn_at

    def _continue(self, opening: Opening, askers: list[_Asker], now: float) -> None:
        served = [asker for asker in askers if asker.host == opening.target]
        others_wait = any(asker.host != opening.target and asker not in self._failures for asker in askers)
        if now >= opening.last_round + ENTRY_LIFETIME:
            self._end(opening, served, now)
        elif served and not others_wait and opening.rounds < MAX_ROUNDS and now >= opening.last_round + ROUND_INTERVAL:
            opening.rounds += 1
            opening.last_round = now

    def _end(self, opening: Opening, still_asking: list[_Asker], now: float) -> None:
        self.opening = None
        if not opening.has_path:
            self._budget.spend(None, 1, now)
        for asker in still_asking:
            if self._asking.of(asker, now) >= ROUND_INTERVAL:  # one that came later has had no fair chance
                attempts = self._failure(asker).attempts
                self._failures[asker] = _Failure(attempts + 1, now + BACKOFF[min(attempts, len(BACKOFF) - 1)])

    def _failure(self, asker: _Asker) -> _Failure:
        return self._failures.get(asker, _NO_FAILURE)


@dataclass(slots=True, eq=False)
class Dial:
    """A dialer's attempt for one offer of the listener `member`."""

    member: bytes
    address: Address
    started: float
    probes: int = 0
    paths: int = 0
    found_at: float = -inf

    def is_due(self, now: float) -> bool:
        return self.found_at + SETTLE_TIME <= now < self.started + ATTEMPT_TIME and self.paths < MAX_PATHS


class DialSchedule:
    """Makes one attempt for each offer, so the listener's back-off applies to the dialer too."""

    def __init__(self) -> None:
        self._dials: dict[Address, Dial] = {}
        self._needed: set[Address] = set()
        self._dialers = 1  # in this site
        self._budget = RateLimiter(FAILURE_RATE, FAILURE_BURST)
        self._probes = RateLimiter(PROBE_RATE, PROBE_BURST)

    def update(self, view: View, now: float) -> None:
        """Start an attempt for each new offer that this node needs, and pause the others."""
        offers = {
            Address(request.host, request.offer.port): member
            for member, request in view.partners.items()
            if request.offer and request.offer.target == view.own.host and request.host in view.lacking
        }
        self._needed = set(offers)
        # An offer is out of sight for a moment when its author becomes a live peer. Its attempt then continues.
        self._dials = {
            at: dial for at, dial in self._dials.items() if at in offers or now < dial.started + ATTEMPT_TIME
        }
        for address, member in offers.items():
            if address not in self._dials and self._budget.allow(None, now):
                self._dials[address] = Dial(member, address, now)
        self._dialers = min(1 + sum(bool(each.wanted) for each in view.neighbors), PROBE_BURST)

    def due(self, now: float) -> list[Dial]:
        """Return the attempts that still look for a path."""
        return [dial for dial in self._dials.values() if dial.address in self._needed and dial.is_due(now)]

    def next_probe(self, now: float) -> Dial | None:
        """Return the attempt for which the caller must send one probe now, if any."""
        dial = min(self.due(now), key=lambda each: each.probes, default=None)
        if dial is None or not self._probes.allow(None, now, self._dialers):
            return None
        dial.probes += 1
        return dial

    def found(self, dial: Dial, now: float) -> None:
        """Record that the listener has answered, so the attempt does not count as a failure."""
        if not dial.paths:
            self._budget.spend(None, -1, now)
        dial.paths += 1
        dial.found_at = now
