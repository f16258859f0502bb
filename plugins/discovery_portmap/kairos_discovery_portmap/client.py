"""The state machine that requests and renews this machine's port mappings at one router. No I/O.

    want(port)  ->  handle_timer()  ->  datagrams_to_send(), next_timer()
    receive(data)  ->  external(port)

Until the router responds, only one port is requested: three times by PCP, then three times by NAT-PMP. If there
is still no response, the client backs off exponentially.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from kairos_core import Address, ProtocolError
from kairos_discovery_portmap import nat_pmp, pcp
from kairos_discovery_portmap.drops import PortmapDrop
from kairos_discovery_portmap.messages import InternalPort, Protocol, Request, Response

LIFETIME = 1800
"""Requested lifetime of a mapping in seconds; it is renewed after half. A higher value sends less, but detects a router
restart later, and the ports are closed until then."""

TRIES = 3
"""Attempts per protocol. A higher value tolerates slower routers, but delays the fallback to NAT-PMP."""

FIRST_WAIT = 0.5
"""Seconds before the first retry. They double with each further retry."""

SHORTEST_REST = 60.0
"""The shortest backoff, in seconds, for a router that refuses or does not respond. It is short because the router may
boot together with the machines."""

LONGEST_REST = 21600.0
"""The longest such backoff, in seconds. A lower value adds load on routers without port mapping."""

RESPREAD = 5.0
"""Seconds over which new requests are spread after a router loses its mappings (RFC 6887, section 8.5), because all
machines on the LAN detect that at the same time."""

MAX_PORTS = 8
"""Maximum number of mapped ports. A router holds only a few dozen mappings for all machines."""

UNWANTED = 60.0
"""Seconds after the last call of `want` at which a mapping is no longer renewed."""


class EpochClock:
    """Tracks the router's epoch time (seconds since its start) against our clock. Source: RFC 6887, section 8.5."""

    def __init__(self) -> None:
        self._last: tuple[int, float] | None = None

    def is_reset(self, epoch: int, now: float) -> bool:
        """Record the router uptime from a response. Return True if the router has restarted since its last response."""
        last = self._last
        self._last = (epoch, now)
        if last is None:
            return False
        theirs = epoch - last[0]
        ours = now - last[1]
        # One second backwards can be rounding or reordered responses. The clock rates may differ by 1/16.
        return theirs < -1 or ours + 2 < theirs * 15 / 16 or theirs + 2 < ours * 15 / 16


@dataclass(slots=True)
class _Mapping:
    port: InternalPort
    wanted: float  # time of the last `want`; infinite means always
    due: float = 0.0  # time of the next request
    tries: int = 0  # requests since the last response
    number: int = 0  # the external port; 0: none
    host: str | None = None
    until: float = math.inf  # when the mapping expires unless it is renewed
    refusal: str = ""
    refusals: int = 0  # in a row

    @property
    def external(self) -> Address | None:
        return Address(self.host, self.number) if self.host is not None and self.number else None


class Client:
    """A PCP and NAT-PMP client for one router."""

    def __init__(self, own: str, nonce: Callable[[InternalPort], bytes], random: Random) -> None:
        """Create a port mapping client for the machine whose IPv4 address on the router's network is `own`.

        The callback `nonce` returns the PCP nonce for a port.

        A port's nonce has 12 bytes and must never change, so that a machine can renew its mappings after a crash.
        """
        self.is_answered = False
        """Whether the router responds, even if only with a refusal."""
        self.has_rested = False
        """Whether the client has backed off at least once since the router last responded."""
        self._own = own
        self._nonce = nonce
        self._random = random
        self._uses_pcp = True
        self._mappings: dict[InternalPort, _Mapping] = {}
        self._clock = EpochClock()
        self._host = ""
        self._backoff_until = 0.0
        self._backoff = SHORTEST_REST
        self._unsent: list[bytes] = []

    def want(self, port: InternalPort, now: float) -> bool:
        """Request a router mapping for a port. Return True if the port is new; `handle_timer` must then be called."""
        mapping = self._mappings.get(port)
        if mapping is not None:
            mapping.wanted = max(mapping.wanted, now)
        elif len(self._mappings) < MAX_PORTS:
            self._mappings[port] = _Mapping(port, now)
            return True
        return False

    def external(self, port: InternalPort) -> Address | None:
        """Return the external address that the router forwards to a port, or None."""
        mapping = self._mappings.get(port)
        return mapping.external if mapping is not None else None

    @property
    def wanted(self) -> Sequence[InternalPort]:
        """The ports that need a mapping."""
        return list(self._mappings)

    @property
    def granted(self) -> Sequence[tuple[InternalPort, Address]]:
        """All ports that the router forwards, with their external addresses."""
        return [(port, at) for port, mapping in self._mappings.items() if (at := mapping.external) is not None]

    @property
    def refusal(self) -> str:
        """The reason why the router refuses a port mapping; "" if it has refused none."""
        return next((mapping.refusal for mapping in self._mappings.values() if mapping.refusal), "")

    @property
    def protocol(self) -> str:
        """The name of the port mapping protocol in use with the router: PCP or NAT-PMP."""
        return "PCP" if self._uses_pcp else "NAT-PMP"

    def receive(self, data: bytes, now: float) -> None:
        """Process a datagram from the router. Raises ProtocolError with a `PortmapDrop` reason."""
        is_pcp = data[:1] != bytes([nat_pmp.VERSION])
        response = pcp.decode_response(data) if is_pcp else nat_pmp.decode_response(data)
        if response.refusal == pcp.UNSUPPORTED_VERSION or (self._uses_pcp and not is_pcp):
            if self._uses_pcp:
                self._use_protocol(is_pcp=False)
            return
        mapping = self._mappings.get(response.port) if response.port is not None else None
        if mapping is None and (response.port is not None or is_pcp):
            raise ProtocolError(PortmapDrop.UNASKED)
        if mapping is not None and is_pcp and response.nonce != self._nonce(mapping.port):
            raise ProtocolError(PortmapDrop.UNASKED, "nonce")
        self._uses_pcp = is_pcp
        self.is_answered = True
        self.has_rested = False
        self._backoff = SHORTEST_REST
        if self._clock.is_reset(response.epoch, now):
            for each in self._mappings.values():
                each.due = now + self._random.uniform(0, RESPREAD)
                each.tries = 0
        if mapping is not None:
            self._apply(mapping, response, now)
        elif response.host is not None:
            self._host = response.host
            for each in self._mappings.values():
                each.host = response.host

    def handle_timer(self, now: float) -> None:
        """Drop expired mappings, and queue the requests that are due."""
        for mapping in list(self._mappings.values()):
            if now >= mapping.until:
                mapping.number = 0
                mapping.until = math.inf
            if now >= mapping.due and mapping.wanted + UNWANTED < now:
                del self._mappings[mapping.port]
        if now < self._backoff_until:
            return
        for place, mapping in enumerate(self._asked):
            if now < mapping.due:
                continue
            if mapping.tries == TRIES:
                if place:
                    self._postpone(mapping, "no response", 0, now)
                    continue
                self._give_up(now)
                return
            mapping.due = now + FIRST_WAIT * 2**mapping.tries
            mapping.tries = mapping.tries + 1
            self._queue_request(mapping, LIFETIME)

    def next_timer(self) -> float:
        """Return when `handle_timer` should be called next (monotonic seconds)."""
        due = min((mapping.due for mapping in self._asked), default=math.inf)
        ends = min((mapping.until for mapping in self._mappings.values()), default=math.inf)
        return min(max(due, self._backoff_until), ends)

    def datagrams_to_send(self) -> Iterator[bytes]:
        """Yield and remove the queued datagrams."""
        while self._unsent:
            yield self._unsent.pop(0)

    def rest(self, now: float) -> None:
        """Pause the requests with backoff, because the router's port is closed or the router does not respond."""
        self._use_protocol(is_pcp=True)
        self.is_answered = False
        self.has_rested = True
        self._backoff_until = now + self._backoff
        self._backoff = min(2 * self._backoff, LONGEST_REST)

    def release(self) -> None:
        """Queue one delete request for each mapping. If a request is lost, the mapping expires by itself."""
        self._unsent.clear()
        for mapping in self._mappings.values():
            if mapping.number:
                self._queue_request(mapping, 0)

    @property
    def _asked(self) -> Sequence[_Mapping]:
        """The port mappings to request now. Until the router has responded once, only the first one is requested."""
        mappings = list(self._mappings.values())
        return mappings if self.is_answered else mappings[:1]

    def _apply(self, mapping: _Mapping, response: Response, now: float) -> None:
        """Apply the router's response to a mapping."""
        if response.refusal:
            mapping.number = 0
            self._postpone(mapping, response.refusal, response.lifetime, now)
            return
        mapping.tries = 0
        mapping.refusal = ""
        mapping.refusals = 0
        mapping.number = response.external
        mapping.host = response.host or self._host or None
        mapping.until = now + response.lifetime
        mapping.due = now + max(response.lifetime * self._random.uniform(0.5, 0.625), SHORTEST_REST)

    def _postpone(self, mapping: _Mapping, refusal: str, lifetime: int, now: float) -> None:
        """Delay the next request for one mapping, because the router refuses or ignores only that mapping."""
        rest = max(lifetime, SHORTEST_REST * 2 ** min(mapping.refusals, 16))
        mapping.tries = 0
        mapping.refusal = refusal
        mapping.refusals = mapping.refusals + 1
        mapping.due = now + min(rest, LONGEST_REST)

    def _give_up(self, now: float) -> None:
        """Fall back to NAT-PMP if the router has never answered PCP; otherwise back off."""
        if self._uses_pcp and not self.is_answered:
            self._use_protocol(is_pcp=False)
        else:
            self.rest(now)

    def _use_protocol(self, *, is_pcp: bool) -> None:
        self._uses_pcp = is_pcp
        for mapping in self._mappings.values():
            mapping.due = 0.0
            mapping.tries = 0

    def _queue_request(self, mapping: _Mapping, lifetime: int) -> None:
        """Queue a request for a mapping; a lifetime of 0 deletes it."""
        port = mapping.port
        udp = self._mappings.get(InternalPort(Protocol.UDP, port.number), mapping)  # peers get one address for both
        suggested = (mapping.number or udp.number or port.number) if lifetime else 0
        request = Request(port, suggested, lifetime, self._nonce(port))
        if self._uses_pcp:
            self._unsent.append(pcp.encode_request(request, self._own))
            return
        if lifetime and mapping is next(iter(self._mappings.values())):
            self._unsent.append(nat_pmp.ADDRESS_REQUEST)
        self._unsent.append(nat_pmp.encode_request(request))
