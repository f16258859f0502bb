"""The simulated network: delays, loses, reorders and duplicates datagrams, as determined by the seed."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from random import Random

from kairos_core.model import Address


@dataclass(frozen=True, slots=True)
class Conditions:
    """Link properties, with probabilities per datagram. Streams are reliable, since TCP retransmits."""

    latency: tuple[float, float] = (0.001, 0.02)  # one-way seconds of the shortest and the longest link
    jitter: float = 0.5  # random extra delay as a fraction of the latency; reorders datagrams
    loss: float = 0.0
    duplicates: float = 0.0
    stragglers: float = 0.0  # the fraction of datagrams that arrive much later than their successors
    straggling: float = 0.5  # the maximum extra delay of those, in seconds


class SimulatedNetwork:
    """Computes the arrival time of datagrams and streams between addresses."""

    def __init__(self, random: Random, conditions: Conditions) -> None:
        self.conditions = conditions
        self.sent = 0
        self._random = random
        # By host: each node has its own, and str caches its hash.
        self._places: dict[str, float] = {}
        self._slowness: dict[str, float] = {}
        self._sides: dict[str, int] = {}
        self._blocked: set[tuple[str, str]] = set()

    def place(self, address: Address) -> None:
        """Give an address a random position in the simulated network. A link's latency grows with its length."""
        self._places[address.host] = self._random.random()

    def slow_down(self, address: Address, seconds: float) -> None:
        """Add `seconds` of latency to all traffic to and from an address."""
        self._slowness[address.host] = seconds

    def part(self, *sides: Iterable[Address]) -> None:
        """Partition the network. Addresses reach only their own partition, and unlisted addresses form one more."""
        self._sides = {address.host: number for number, side in enumerate(sides, 1) for address in side}

    def block(self, sources: Iterable[Address], destinations: Iterable[Address]) -> None:
        """Drop all traffic from the sources to the destinations, but not in the other direction."""
        others = list(destinations)
        self._blocked.update((source.host, other.host) for source in sources for other in others)

    def heal(self) -> None:
        self._sides = {}
        self._blocked = set()

    def carries(self, source: Address, destination: Address) -> bool:
        """Return True if datagrams can travel from the source address to the destination address."""
        if self._sides and self._sides.get(source.host, 0) != self._sides.get(destination.host, 0):
            return False
        return not self._blocked or (source.host, destination.host) not in self._blocked

    def connects(self, one: Address, other: Address) -> bool:
        """Return True if traffic passes in both directions, as a stream requires."""
        return self.carries(one, other) and self.carries(other, one)

    def arrivals(self, source: Address, destination: Address) -> list[float]:
        """Return the delay in seconds of each copy of a datagram that reaches the destination.

        The list is empty if the datagram is lost, and has two delays if the datagram is duplicated.
        """
        self.sent += 1
        chance = self._random.random
        conditions = self.conditions
        if not self.carries(source, destination) or chance() < conditions.loss:
            return []
        copies = 2 if conditions.duplicates and chance() < conditions.duplicates else 1
        return [self._delay(source, destination) for _ in range(copies)]

    def round_trip(self, one: Address, other: Address) -> float:
        """Return the seconds for a request and its answer over a stream."""
        lost = self._random.random() < self.conditions.loss
        again = 0.2 if lost else 0.0  # the minimum TCP retransmission timeout in Linux
        return self._latency(one, other) + self._latency(other, one) + again

    def _delay(self, source: Address, destination: Address) -> float:
        conditions = self.conditions
        late = conditions.stragglers and self._random.random() < conditions.stragglers
        straggling = self._random.random() * conditions.straggling if late else 0.0
        return self._latency(source, destination) + straggling

    def _latency(self, source: Address, destination: Address) -> float:
        low, high = self.conditions.latency
        distance = abs(self._places.get(source.host, 0.0) - self._places.get(destination.host, 0.0))
        jitter = 1.0 + self._random.random() * self.conditions.jitter
        latency = (low + (high - low) * distance) * jitter
        if self._slowness:
            latency += self._slowness.get(source.host, 0.0) + self._slowness.get(destination.host, 0.0)
        return latency
