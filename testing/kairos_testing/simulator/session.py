"""A simulated stream, which delivers the messages of a sync session between two nodes.

Each step runs after the link's latency, and only while both processes run and traffic passes in both directions.
Otherwise the session stops, like a broken connection.
"""

from __future__ import annotations

from collections.abc import Callable

from kairos_core.errors import ProtocolError
from kairos_core.gossip.wire import Message
from kairos_core.node.dialer import Dial
from kairos_core.node.session import SyncSession
from kairos_testing.simulator.node import Environment, SimulatedNode


class Session:
    """One simulated ledger sync session between two nodes, from connect to close."""

    def __init__(self, world: Environment, caller: SimulatedNode, listener: SimulatedNode, dial: Dial) -> None:
        self._world = world
        self._caller = caller
        self._listener = listener
        self._dial = dial
        self._ends: dict[SimulatedNode, SyncSession] = {}  # once the stream is open
        self._has_hung_up = False
        self._lives = (caller.lives, listener.lives)

    def begin(self) -> None:
        """Open the simulated connection, which takes two round trips for TCP and TLS."""
        self._after(2.0, self._handshake)

    def _after(self, round_trips: float, step: Callable[[], None]) -> None:
        one = self._caller.address
        other = self._listener.address
        delay = round_trips * self._world.network.round_trip(one, other)
        start = max(self._world.now, self._caller.busy_until, self._listener.busy_until)
        self._world.at(start + delay, lambda: self._run_step(step))

    def _run_step(self, step: Callable[[], None]) -> None:
        caller = self._caller
        listener = self._listener
        lives = caller.is_up and listener.is_up and (caller.lives, listener.lives) == self._lives
        share_keys = caller.keyring is listener.keyring or caller.keyring.key(None) == listener.keyring.key(None)
        is_reached = caller is not listener and self._world.network.connects(caller.address, listener.address)
        if not (lives and share_keys and is_reached):
            self._hang_up()
            return
        caller.tick()
        listener.tick()
        try:
            step()
        except ProtocolError as error:
            self._world.note(caller, f"loses its stream with {listener.name}: {error}")
            listener.flush()
            self._hang_up()

    def _handshake(self) -> None:
        caller = self._caller
        listener = self._listener
        ours = SyncSession(caller.replica, listener.peer)
        theirs = SyncSession(listener.replica, caller.peer)
        self._ends = {caller: ours, listener: theirs}
        caller.replica.dialler.connected(self._dial, listener.peer)
        hello = ours.hello(caller.address.port)
        answer = theirs.hello(listener.address.port)
        ours.receive_hello(answer, lambda _: listener.address)
        theirs.receive_hello(hello, lambda _: caller.address)
        listener.flush()
        self._send(list(ours.begin(ours.choose(self._dial.errand))), caller, listener)

    def _send(self, messages: list[Message], sender: SimulatedNode, receiver: SimulatedNode) -> None:
        sender.flush()
        if messages:
            self._after(0.5, lambda: self._receive(messages, sender, receiver))
        if self._ends[self._caller].is_over:
            self._hang_up()

    def _receive(self, messages: list[Message], sender: SimulatedNode, receiver: SimulatedNode) -> None:
        answers = [
            answer for message in messages for answer in self._ends[receiver].receive(message) if answer is not None
        ]
        self._send(answers, receiver, sender)

    def _hang_up(self) -> None:
        caller = self._caller
        if self._has_hung_up or not caller.is_up or caller.lives != self._lives[0]:
            return
        self._has_hung_up = True
        if not self._ends:
            caller.replica.dialler.failed(self._dial, self._world.now)
        caller.replica.dialler.ended(self._dial)
        caller.flush()
