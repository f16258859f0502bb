"""One node as a state machine. `runtime` drives it with asyncio, the simulator with virtual time.

    datagrams, discoveries ──> Replica, Dialler ──┐
    messages of streams ─────> Conversation ──────┤
    observations, commands ──> Steering ──────────┼──> Ready: persist, send, do
    the operator's orders ───> Governance, Gate ──┘

No part opens a socket or a file, reads a clock, waits, or logs. Each input has three steps: `replica.tick` with the
time, the call itself, and `replica.ready`. The first inputs are `replica.restore`, `steering.recall` and `start`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from kairos_core.cluster.actions import Spec
from kairos_core.cluster.durable_state import DurableState
from kairos_core.model import Address
from kairos_core.node.reconciler import Reconciler, Sources
from kairos_core.node.replica import Replica

if TYPE_CHECKING:
    from kairos_core.node.enrollment import Enrollment, TrustState
    from kairos_core.node.signed_orders import SignedOrders

FAREWELL = 1.0
"""Seconds that a leaving machine still gossips its departure: some rounds, so that lost datagrams are repaired."""

LOOK_AT_ADDRESSES = 10.0
"""Seconds between looks at our own LAN addresses. Lowering it tells peers of a new one sooner."""


class PureNode:
    """The parts of one node, connected to each other."""

    def __init__(
        self, replica: Replica, spec: Spec, durable: DurableState, sources: Sources, charter: TrustState | None = None
    ) -> None:
        """Make the parts from the saved state. Only a network that names an operator's key has a `charter`."""
        self.replica = replica
        self.governance: SignedOrders | None = None
        self.gate: Enrollment | None = None
        self._is_started = False
        if charter is not None:
            sources = self._govern(charter, spec, sources)
        self.steering = Reconciler(replica, spec, durable, sources)

    def start(self) -> None:
        """Introduce this node, open its door, and dial the peers of the saved ledger: a restart needs no discovery."""
        self._is_started = True
        self.steering.introduce()
        for member in self.replica.gossip.membership.members.values():
            if member.address is not None:
                self.replica.dialler.reconcile(member.address)

    def receive_datagram(self, data: bytes, source: Address) -> None:
        """Take a datagram, for the door or for the gossip.

        The door is closed until `start`: a new secret would replace the `peers` entry that `recall` has to read.
        """
        if self.gate is None or not self._is_started or not self.gate.receive_datagram(data, source):
            self.replica.receive_datagram(data, source)

    def _govern(self, charter: TrustState, spec: Spec, sources: Sources) -> Sources:
        """Make governance and gate, and return the sources with what these two tell the steering."""
        from kairos_core.cluster.ordered_state import OrderedStateReader  # noqa: PLC0415 - only networks with a key pay for it
        from kairos_core.node.enrollment import Enrollment  # noqa: PLC0415
        from kairos_core.node.signed_orders import SignedOrders  # noqa: PLC0415

        self.governance = SignedOrders(self.replica, charter.holder.book, self._follow_orders)
        self.gate = gate = Enrollment(self.replica, charter, spec.name, sources.random, self.governance.take)
        reader = OrderedStateReader(charter.holder.book, spec.rules.network_id)
        return replace(sources, marks=lambda: {**sources.marks(), **gate.marks}, mandate=reader.read)

    def _follow_orders(self) -> None:
        assert self.gate is not None
        self.gate.follow_orders(self.steering.introduce)
