"""Secret rotation during partitions, outages and crashes, using the production enrollment and key code."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from kairos_core.cluster.election.rounds import Rules
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.entry import pack
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import Address, PeerId, Role
from kairos_core.trust.enrollment import EnrollmentProtocol
from kairos_core.trust.proof import PROOF
from kairos_core.trust.secret_rotation import SecretRotation
from kairos_core.trust.secret_versions import SecretVersionSigner
from kairos_core.trust.signed_orders import REVOKE, OrderBook
from kairos_testing.simulator.governed import OPERATOR_KEY, GovernedNode, give
from kairos_testing.simulator.invariants import Violation, unsettled
from kairos_testing.simulator.scenario import AGREE, revive, scenario, split
from kairos_testing.simulator.world import TOKEN, World

MACHINES = 4
MOST_STOLEN = 2


class RotatingNode(GovernedNode):
    """A node with its own keyring, so that it can switch to a new secret."""

    def boot(self) -> None:
        """Start the node with the keys derived from the original token."""
        self.keyring = Keyring(TOKEN)
        super().boot()


@scenario
def rotations(world: World) -> None:
    """The network secret rotates during partitions and outages. All members, but no attacker, must receive it."""
    world.node_type = RotatingNode
    world.outage = 300.0
    for _ in range(MACHINES):
        world.add(Rules("kairos", quorum=3, nodes_to_start=MACHINES, expected=MACHINES))
    world.meet_all(within=0.2)
    world.settle(AGREE)
    fleet = _Fleet(world)
    faults = (fleet.split, fleet.split, world.heal, fleet.switch_off, fleet.restart)
    for _ in range(world.random.randint(1, 3)):
        world.random.choice(faults)()
        world.run(until=world.now + world.random.choice((0.0, 0.5, 6.0)))
        fleet.rotate()
        world.run(until=world.now + world.random.choice((0.0, 0.02, 1.0)))
    world.random.choice(faults)()
    fleet.forge_a_secret_version()
    invented = fleet.invent_a_member()
    world.heal()
    for node in fleet.members:
        revive(world, node)
    world.settle(AGREE, complaints=fleet.complaints)
    fleet.check(invented)


class _Fleet:
    """The machines of the scenario, and the actions of their administrator and of attackers."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        self.members = [node for node in world.nodes if isinstance(node, RotatingNode)]
        self._before = {node.name: (node.role, node.actions.decision) for node in self.members}
        self._exposed = [node for node in self.members if node.role is Role.WORKER][:MOST_STOLEN]
        self._attackers = [Identity(world.random.randbytes(32))]  # the first attacker has only the config file

    def split(self) -> None:
        split(self._world, list(self.members))

    def switch_off(self) -> None:
        self._random.choice(self.members).crash()

    def restart(self) -> None:
        node = self._random.choice(self.members)
        node.crash()
        revive(self._world, node)

    def rotate(self) -> None:
        """Simulate `kairos revoke` or `kairos rotate` on a node that the attackers do not control."""
        agent = self._running([node for node in self.members if node not in self._exposed])
        if self._exposed and self._random.random() < 0.8:
            stolen = self._exposed.pop()
            stolen.crash()
            self.members.remove(stolen)
            self._attackers.append(stolen.identity)
            give(agent, REVOKE, stolen.peer, {"node": stolen.name})
        roll = agent.gate.roll.members(agent.gossip.membership.alive_peers)
        orders = SecretVersionSigner(OPERATOR_KEY, agent.book, self._random.randbytes).rotate(
            [each.peer for each in roll]
        )
        agent.tick()
        agent.signed_orders.give([order.raw for order in orders])
        agent.flush()

    def forge_a_secret_version(self) -> None:
        """Use the enrollment protocol to send a member a new version of the network secret, signed by an attacker."""
        victim = self._running(self.members)
        door = EnrollmentProtocol(Keyring(TOKEN), self._random, Counter())
        signer = SecretVersionSigner(self._attackers[0], victim.book, self._random.randbytes)
        door.offer(pack([order.raw for order in signer.rotate([node.peer for node in self.members])]))
        door.notify(victim.address, self._world.now)
        for datagram, _ in door.datagrams_to_send():
            victim.gate.door.receive(datagram, Address("192.0.2.1", 1), self._world.now, victim.unix_now())
            for answer, _ in victim.gate.door.datagrams_to_send():
                door.receive(answer, victim.address, self._world.now, victim.unix_now())
        victim.flush()

    def invent_a_member(self) -> PeerId:
        """Send a member the ledger entry of a fake peer that has only the old token.

        An isolated site could deliver such an entry.
        """
        victim = self._running(self.members)
        identity = self._attackers[0]
        model = victim.get(PEERS, str(victim.peer))
        assert model is not None
        peer = identity.peer_id
        content = model.content | {"name": "false", "node": "", "addresses": []}
        content[PROOF] = self._holder(identity).proof(peer)
        change = Ledger(victim.ledger.network).write(
            identity, draft(peer, PEERS, str(peer), content), victim.unix_now()
        )
        victim.take([change.entry.raw], peer)
        return peer

    def complaints(self, world: World) -> Iterator[str]:
        if len({node.keyring.key(None) for node in self.members}) > 1:
            yield "a member is locked out"
        yield from unsettled(world)

    def check(self, invented: PeerId) -> None:
        """Check that attackers cannot derive the secret, and that the cluster is unchanged. Raises Violation."""
        for attacker in self._attackers:
            holder = self._holder(attacker)
            for order in self.members[0].book:
                holder.book.take(order.raw)
            holder.update()
            if holder.keyring.key(None) == self.members[0].keyring.key(None):
                raise Violation("an attacker has the current secret")
        for node in self.members:
            if invented in node.view().nodes:
                raise Violation(f"{node.name} accepts an identity that was created with the old token")
            if (node.role, node.actions.decision) != self._before[node.name]:
                raise Violation(f"{node.name} has another role or cluster than before the rotations")

    def _holder(self, identity: Identity) -> SecretRotation:
        keyring = Keyring(TOKEN)
        return SecretRotation(keyring, OrderBook(OPERATOR_KEY.peer_id, keyring.network), Terms(), identity)

    def _running(self, nodes: Sequence[RotatingNode]) -> RotatingNode:
        node = self._random.choice(nodes)
        revive(self._world, node)
        return node
