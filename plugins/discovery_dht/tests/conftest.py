"""A simulated internet on virtual time, with hosts, NAT routers, latency and packet loss."""

from __future__ import annotations

import heapq
import itertools
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import pytest
from kairos_discovery_dht.contacts import Contacts
from kairos_discovery_dht.krpc import Contact
from kairos_discovery_dht.policy import OWN, Policy
from kairos_discovery_dht.rendezvous import Rendezvous
from kairos_discovery_dht.reply_size import ReplySizes

from kairos_core import Address, ProtocolError, RendezvousNames

PUBLIC_NODES = 40
HEADERS = 28
UNIX = 1_800_000_000.0


def names(epoch: int = 0) -> RendezvousNames:
    return RendezvousNames((f"e{epoch}",), frozenset({f"e{epoch - 1}", f"e{epoch}", f"e{epoch + 1}", "join"}))


@dataclass(eq=False)
class Host:
    """A simulated host: its DHT node, its external address, and when it found each peer."""

    rendezvous: Rendezvous
    address: Address
    is_translated: bool
    is_dead: bool = False
    clock: float = UNIX
    sent: int = 0
    traffic: int = 0  # bytes in both directions, with their IPv4 and UDP headers
    asked: Counter[Address] = field(default_factory=Counter)
    timer: float = float("inf")
    found: dict[Address, float] = field(default_factory=dict)
    spoken_to: set[str] = field(default_factory=set)


class AnySize(ReplySizes):
    """Like BitTorrent clients, sends whole replies to short queries."""

    def encode(self, query, source, values):
        return super().encode(replace(query, size=10_000), source, values)


class Internet:
    """Delivers datagrams between hosts; `loss` is the fraction that is dropped."""

    def __init__(self, seed: int, delay: float = 0.05, loss: float = 0.0) -> None:
        self.now, self.delay, self.loss = 0.0, delay, loss
        self.chance = random.Random(seed)
        self.hosts: dict[Address, Host] = {}
        self.slow: dict[Address, float] = {}  # the delay of the datagrams from these hosts
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def add(
        self,
        number: int,
        token: str,
        bootstrap: list[Address],
        *,
        nat: bool = False,
        clock: float = UNIX,
        policy: Policy = OWN,
        is_lonely: bool = True,
        record_ids: tuple[bytes, bytes] | None = None,
    ) -> Host:
        """Start a simulated host. A host behind NAT receives datagrams only from hosts that it has contacted."""

        def secret(purpose: str) -> bytes:
            return random.Random(token + purpose).randbytes(32)

        part = Rendezvous(
            secret, bootstrap, Contacts(), random.Random(self.chance.random()), policy, record_ids=record_ids
        )
        part.is_lonely = is_lonely
        host = Host(part, Address(f"198.51.{number}.2", 7373), nat, clock=clock)
        self.hosts[host.address] = host
        part.use(names(), self.now)
        self._after(0.0, lambda: self._tick(host))
        return host

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> float:
        """Advance the clock, and return the elapsed seconds."""
        began = self.now
        while self._events and self._events[0][0] <= began + seconds and not until():
            self.now, _, event = heapq.heappop(self._events)
            event()
        if not until():
            self.now = began + seconds
        return self.now - began

    def send(self, sender: Host, data: bytes, destination: Address) -> None:
        """Send a datagram from a host through the simulated internet."""
        sender.sent += 1
        sender.traffic += len(data) + HEADERS
        sender.asked[destination] += 1
        sender.spoken_to.add(destination.host)
        if self.chance.random() >= self.loss:
            delay = self.slow.get(sender.address, self.delay)
            self._after(delay * self.chance.uniform(1, 1.4), lambda: self._arrive(data, sender, destination))

    def wake(self, host: Host) -> None:
        """Run a host's timers after a test has changed its state."""
        self._after(0.0, lambda: self._tick(host))

    def _after(self, seconds: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._order), event))

    def _arrive(self, data: bytes, sender: Host, destination: Address) -> None:
        host = self.hosts.get(destination)
        if host is None or host.is_dead or (host.is_translated and sender.address.host not in host.spoken_to):
            return
        host.traffic += len(data) + HEADERS
        try:
            host.rendezvous.receive(data, sender.address, self.now, host.clock + self.now)
        except ProtocolError:
            return
        self._after_work(host)

    def _tick(self, host: Host, moment: float | None = None) -> None:
        """Run a host's timers. A timer that was replaced by an earlier one is ignored."""
        if not host.is_dead and moment in (None, host.timer):
            host.timer = float("inf")
            host.rendezvous.handle_timer(self.now, host.clock + self.now)
            self._after_work(host)

    def _after_work(self, host: Host) -> None:
        for data, destination in host.rendezvous.datagrams_to_send():
            self.send(host, data, destination)
        for address in host.rendezvous.addresses_found():
            host.found.setdefault(address, self.now)
        moment = max(host.rendezvous.next_timer(self.now), self.now + 0.001)
        if moment < host.timer:
            host.timer = moment
            self._after(moment - self.now, lambda: self._tick(host, moment))


@pytest.fixture
def internet() -> Callable[..., Internet]:
    """Return the `Internet` class, since tests cannot import this module."""
    return Internet


@pytest.fixture
def public(internet):
    """Return a function that creates a public DHT of partly connected nodes, and its three bootstrap addresses."""

    def make(seed, **faults):
        net = internet(seed, **faults)
        addresses = [Address(f"198.51.{200 - n}.2", 7373) for n in range(PUBLIC_NODES)]
        entries = addresses[:3]
        for n in range(PUBLIC_NODES):
            host = net.add(200 - n, f"public node {n}", [])
            host.rendezvous.use(RendezvousNames((), frozenset()), 0.0)  # it runs no lookups
            host.rendezvous._storage._sizes = AnySize(host.rendezvous._storage._me)
        ids = {address: net.hosts[address].rendezvous._families[0].questions.me for address in addresses}
        for n, address in enumerate(addresses):
            contacts = net.hosts[address].rendezvous.contacts
            for step in (0, 1, 2, 3, 5, 8, 13, 21, 34):
                other = addresses[(n + step) % PUBLIC_NODES]
                contacts.heard(Contact(ids[other], other))
            for other in sorted(addresses, key=lambda each: int.from_bytes(ids[each]) ^ int.from_bytes(ids[address]))[
                :8
            ]:
                contacts.heard(Contact(ids[other], other))
        return net, entries

    return make
