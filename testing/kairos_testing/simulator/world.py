"""A simulated network: production state machines in virtual time, without sockets or sleeps.

    world = World(seed=7, loss=0.05)
    nodes = [world.add(Rules("kairos", quorum=2)) for _ in range(3)]
    world.meet_all(within=1.0)
    world.run(until=30.0)
    assert len(world.initialised) == 1

The seed determines all events. `World` adds latency, loss, partitions, crashes and clock skew; nodes get the time
as an argument and read no clock. Streams are reliable while both ends are connected.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import blake2b
from itertools import count
from random import Random

from kairos_core.cluster.election.rounds import Rules
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import new_token
from kairos_core.model import Address, PeerId, Role
from kairos_core.node.dialer import Dial
from kairos_testing.simulator.etcd import Etcd
from kairos_testing.simulator.invariants import InvariantChecker, Violation, unsettled
from kairos_testing.simulator.network import Conditions, SimulatedNetwork
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.session import Session
from kairos_testing.simulator.verifier import SharedVerifier

TOKEN = new_token(Random(0).choice)
KEYRING = Keyring(TOKEN)
"""The keys of every simulated network: deriving them for each would cost more than a short run."""

DISCOVERED_AGAIN = 10.0
"""Seconds between repeated discoveries while `settle` waits."""

MESH = 50
"""Up to this many nodes, every pair discovers each other. In larger networks, scenarios choose the pairs."""

TRACE = 60
"""The number of most recent events that a failing run prints."""


Complaints = Callable[["World"], Iterator[str]]
"""Yields the reasons why the nodes have not converged."""


class World:
    """The simulated nodes, the network between them, and the virtual clock."""

    def __init__(
        self,
        seed: int,
        *,
        latency: tuple[float, float] = (0.001, 0.02),
        loss: float = 0.0,
        conditions: Conditions | None = None,
    ) -> None:
        self.random = Random(seed)
        self.outage = 5.0
        """Seconds without a ready master until nodes support a new generation. The production default is 300."""
        self.now = 0.0
        self.node_type = SimulatedNode
        self.slept = 0.0
        """Seconds by which all wall clocks are ahead of `now`."""
        self.nodes: list[SimulatedNode] = []
        self.initialised: list[tuple[float, PeerId, str | None]] = []
        self.written: list[tuple[str, str, object]] = []
        self.keyring = KEYRING
        self.verifier = SharedVerifier()
        self.network = SimulatedNetwork(self.random, conditions or Conditions(latency, loss=loss))
        self.watch = InvariantChecker(self)
        self.etcd = Etcd(self.network, self.nodes)
        self.after_crash: Callable[[SimulatedNode], None] = lambda _: None
        self.trace: deque[str] = deque(maxlen=TRACE)
        self._digest = blake2b(digest_size=8)
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._by_host: dict[str, SimulatedNode] = {}

    def add(self, rules: Rules, *, wish: Role | None = None, kind: str = "node", skew: float = 0.0) -> SimulatedNode:
        """Start a node with no known peers. `skew` is how many seconds its clock is ahead."""
        node = self.node_type(self, Identity(self.random.randbytes(32)), rules, wish, kind, skew)
        self.nodes.append(node)
        self._by_host[node.address.host] = node
        self.network.place(node.address)
        return node

    def up(self) -> list[SimulatedNode]:
        return [node for node in self.nodes if node.is_up]

    # -- time -----------------------------------------------------------------------------------------------------

    def at(self, when: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._queue, (max(when, self.now), next(self._order), action))

    def run(self, until: float) -> None:
        """Advance virtual time."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, action = heapq.heappop(queue)
            action()
        self.now = max(self.now, until)

    def settle(self, within: float, pause: float = 0.5, complaints: Complaints = unsettled) -> float:
        """Run the simulation until all nodes agree on their roles, and return the seconds that this took.

        The callback `complaints` can replace that condition: the run ends when the callback reports nothing.

        Raises Violation with the first complaint after `within` seconds.
        """
        began = found = self.now
        while (complaint := next(complaints(self), None)) is not None:
            if self.now - began >= within:
                raise Violation(f"{within:g} s after the last fault, {complaint}")
            self.run(until=self.now + pause)
            if self.now - found >= DISCOVERED_AGAIN and len(self.nodes) <= MESH:
                found = self.now
                self.meet_all(within=2.0)
        return self.now - began

    def sleep(self, seconds: float) -> None:
        """Advance all wall clocks without running events, as if every machine were suspended."""
        self.slept += seconds
        self.note(None, f"{seconds / 3600:.1f} h pass")

    # -- discovery and faults -------------------------------------------------------------------------------------

    def meet_all(self, within: float) -> None:
        """Let every pair of nodes discover each other at a random time in the next `within` seconds."""
        for node in self.nodes:
            self.meet(node, self.nodes, within)

    def meet(self, node: SimulatedNode, others: Iterable[SimulatedNode], within: float) -> None:
        """Let a node discover others, each at a random time in the next `within` seconds."""
        for other in others:
            if other is not node:
                self.at(self.now + self.random.uniform(0.0, within), partial(node.found, other.address))

    def part(self, *sides: Iterable[SimulatedNode]) -> None:
        """Partition the network into the given groups of nodes. All unlisted nodes form one additional group."""
        parts = [list(side) for side in sides]
        self.network.part(*[[node.address for node in side] for side in parts])
        self.note(None, "the network parts: " + " | ".join(_names(side) for side in parts))

    def block(self, sources: Iterable[SimulatedNode], destinations: Iterable[SimulatedNode]) -> None:
        """Drop all traffic from the sources to the destinations, but not in the other direction."""
        ones = list(sources)
        others = list(destinations)
        self.network.block([node.address for node in ones], [node.address for node in others])
        self.note(None, f"nothing goes from {_names(ones)} to {_names(others)}")

    def heal(self) -> None:
        self.network.heal()
        self.note(None, "the network heals")

    def write(self, node: SimulatedNode, key: str, value: object) -> None:
        """Write a ledger value on a node, and remember it so that `settle` can check that it was not lost.

        Use each entry key only once.
        """
        node.publish("values", key, value)
        self.written.append((node.name, key, value))

    def note(self, node: SimulatedNode | None, what: str) -> None:
        """Add an event to the trace."""
        name = node.name if node else "-"
        line = f"{self.now:9.3f} {name:8} {what}"
        self.trace.append(line)
        self._digest.update(line.encode())

    @property
    def fingerprint(self) -> str:
        """A hash of all events so far. Two identical runs have the same hash."""
        digest = self._digest.copy()
        digest.update(f"{self.network.sent} {self.now}".encode())
        return digest.hexdigest()

    # -- datagrams and streams ------------------------------------------------------------------------------------

    def carry(self, sender: SimulatedNode, datagram: bytes, destination: Address) -> None:
        """Send a datagram, which the network may delay, duplicate or lose."""
        receiver = self._by_host.get(destination.host)
        if receiver is None:
            return
        for delay in self.network.arrivals(sender.address, destination):
            arrive: Callable[[], None] = partial(receiver.receive, datagram, sender.address)
            heapq.heappush(self._queue, (max(self.now, sender.busy_until) + delay, next(self._order), arrive))

    def reconcile(self, node: SimulatedNode, address: Address) -> None:
        node.reconcile(address)

    def open_session(self, caller: SimulatedNode, dial: Dial) -> None:
        """Run a ledger sync session between two nodes. It ends early if a node or the network fails."""
        listener = self._by_host.get(dial.address.host, caller)  # dialing an unknown address fails like dialing oneself
        Session(self, caller, listener, dial).begin()


def _names(nodes: list[SimulatedNode]) -> str:
    return ", ".join(node.name for node in nodes)
