"""A worker in the hands of a thief, who uses all that is on it to become a master."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from kairos_core.cluster import roles
from kairos_core.cluster.election import Rules
from kairos_core.cluster.paxos import Ballot, Decision, VoterRegister
from kairos_core.cluster.secret_distribution import KUBECONFIG
from kairos_core.cluster.view import GENERATION_BYTES
from kairos_core.crypto.identity import Identity
from kairos_core.ledger import buckets
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import PeerId, Role
from kairos_core.trust.signed_orders import GENERATION, LEAD, REVOKE, ROLE, Order, sign_order
from kairos_testing.simulator.governed import GovernedNode, give
from kairos_testing.simulator.invariants import Violation
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, first_leader, heal, revive, scenario, split
from kairos_testing.simulator.world import World

MASTERS = 2

REPLACE_AFTER = 2.0
"""Virtual seconds of silence after which a master is replaced, once the scenario loses one."""


@scenario
def stolen_worker(world: World) -> None:
    """A worker wishes to be a master, sets roles, asks for a generation, and opens what is sealed to it, in vain.

    Half of the networks name an operator's key. There the thief also invents members, and outlasts a master.
    """
    has_key = world.random.random() < 0.5
    if has_key:
        world.node_type = GovernedNode
    world.outage = 300.0  # partitions are shorter: a long failure of all masters is the thief's chance
    rules = Rules("kairos", quorum=3, nodes_to_start=5, expected=5, ha_masters=MASTERS)
    nodes = [world.add(rules) for _ in range(5)]
    world.meet_all(within=0.5)
    world.settle(AGREE)
    thief = Thief(world, world.random.choice([node for node in nodes if node.role is Role.WORKER]))
    acts = [thief.wish_in_its_file, thief.set_its_own_role, thief.take_the_role_of_a_master, thief.ask_for_a_generation]
    if has_key:
        acts += [thief.sign_an_order, thief.invent_voters]
    for act in world.random.sample(acts, 2 if has_key else len(acts)):
        act()
        world.run(until=world.now + world.random.choice((0.1, 2.0, 10.0)))
        if world.random.random() < 0.3:
            split(world, nodes)
        thief.check()
    heal(world)
    thief.check()
    if has_key:
        world.random.choice((_false_operator, _false_cluster, _lost_master))(world, thief)


def _false_operator(world: World, thief: Thief) -> None:
    """Let the thief start a bridge."""
    thief.node.kind = "operator"
    thief.wish_in_its_file()
    world.run(until=world.now + 3.0)
    thief.check()


def _false_cluster(world: World, thief: Thief) -> None:
    """Check that a newcomer joins no cluster that the thief claims, and the true one once that is confirmed."""
    thief.claim_a_larger_cluster()
    world.run(until=world.now + 3.0)
    world.watch.allows_rivals = True  # the newcomer may learn of the false decision, and must not act on it
    newcomer = world.add(thief.node.rules)
    world.meet(newcomer, world.nodes, within=0.5)
    world.run(until=world.now + 3.0)
    thief.check()
    give(world.nodes[0], GENERATION, "kairos/1", thief.decision.encode())
    world.settle(AGREE)
    thief.check()


def _lost_master(world: World, thief: Thief) -> None:
    """Check that no worker takes the place of a lost master, until the operator names a spare."""
    [spare] = [node for node in world.nodes if node.role is Role.WORKER and node is not thief.node]
    lost = world.random.choice([node for node in world.nodes if node.role is not Role.WORKER])
    lost.crash()
    for node in world.up():
        node.steering.spec = replace(node.spec, patience=REPLACE_AFTER)

    def unnoticed(_: World) -> Iterator[str]:
        return (f"{node.name} misses no master" for node in world.up() if lost.peer in node.view().alive)

    world.settle(AGREE, complaints=unnoticed)
    world.run(until=world.now + 2 * REPLACE_AFTER)
    thief.check()
    give(spare, LEAD, spare.peer, {"may": True})
    world.settle(AGREE, complaints=lambda _: iter(() if spare.role is Role.HA else ("the spare is no master",)))


@scenario
def revoked_voter(world: World) -> None:
    """Two of four voters decide behind a partition, and one of them is revoked on the other side: one cluster."""
    world.node_type = GovernedNode
    nodes = [world.add(Rules("kairos", quorum=2, nodes_to_start=2, expected=4)) for _ in range(4)]
    world.meet_all(within=0.2)
    leader = first_leader(world)
    stolen, *others = world.random.sample([node for node in nodes if node is not leader], 3)
    while world.now < AGREE and len(leader.view().registers) < 3:
        world.run(until=world.now + 0.002)
    world.part([leader, stolen], others)
    world.run(until=world.now + world.random.uniform(0.0, 2.0))
    stolen.crash()
    give(others[0], REVOKE, stolen.peer, {"node": stolen.name})
    world.run(until=world.now + world.random.choice((1.0, 30.0)))
    heal(world)
    for node in world.up():
        if stolen.peer in node.view().nodes:
            raise Violation(f"{node.name} takes a revoked machine for a member")


class Thief:
    """Uses a worker's identity, file and API against its cluster."""

    def __init__(self, world: World, node: SimulatedNode) -> None:
        decision = node.actions.decision
        assert decision is not None
        self._world, self.node, self.decision = world, node, decision
        self._masters = roles.masters(node.view(), decision)

    def wish_in_its_file(self) -> None:
        """Set `p2p.role: master/ha`, and start the agent again."""
        self.node.wish = Role.HA
        self.node.crash()
        revive(self._world, self.node)

    def set_its_own_role(self) -> None:
        """Do what `kairos role set` does, whatever the agent says to that."""
        self.node.publish(buckets.ROLES, str(self.node.peer), {"role": Role.HA.value})

    def take_the_role_of_a_master(self) -> None:
        """Set the role of a master to another, so that its place is free."""
        master = self._world.random.choice(sorted(self._masters))
        role = self._world.random.choice((Role.WORKER, Role.NONE))
        self.node.publish(buckets.ROLES, str(master), {"role": role.value})

    def ask_for_a_generation(self) -> None:
        """Do what `kairos cluster new-generation` does, whatever the agent says to that."""
        self.node.ask_for_generation()

    def sign_an_order(self) -> None:
        """Order itself to be a master, with the only key that it has."""
        node = self.node
        order = Order(ROLE, str(node.peer), 1 << 60, {"role": Role.HA.value})
        node.publish(buckets.ORDERS, f"role/{node.peer}", sign_order(order, node.identity, node.ledger.network).raw)

    def invent_voters(self) -> None:
        """Ask for a generation under as many new identities as decide an election."""
        for voter in self._invented():
            self._write_as(voter, buckets.GENERATIONS, "kairos", [(2).to_bytes(GENERATION_BYTES), None])

    def claim_a_larger_cluster(self) -> None:
        """Let new identities propose a cluster of a thousand machines, vote for it, and say that it has begun."""
        voters = self._invented()
        ballot, decision = Ballot(1000, voters[0].peer_id), Decision("kairos-false", voters[0].peer_id, "", seen=1000)
        self._write_as(voters[0], buckets.PROPOSALS, "kairos/1", [ballot.encode(), decision.encode()])
        self._write_as(voters[0], buckets.DECISIONS, "kairos/1", decision.encode())
        for voter in voters:
            self._write_as(voter, buckets.REGISTERS, "kairos/1", VoterRegister(ballot, ballot, decision).encode())

    def _invented(self) -> list[Identity]:
        return [Identity(self._world.random.randbytes(32)) for _ in range(self.node.rules.quorum)]

    def _write_as(self, author: Identity, bucket: str, prefix: str, value: Any) -> None:
        node, entry = self.node, draft(author.peer_id, bucket, f"{prefix}/{author.peer_id}", value)
        node.take([Ledger(node.ledger.network).write(author, entry, node.unix_now()).entry.raw], author.peer_id)

    def check(self) -> None:
        """Check that masters are who they were, and that the thief can open no token of theirs. Raises Violation."""
        for node in self._world.up():
            if roles.masters(node.view(), self.decision) != self._masters:
                raise Violation(f"{node.name} takes others for masters, since a worker asked for it")
            if node.durable.generation > self.decision.generation:
                raise Violation(f"{node.name} gives the cluster up, since a worker asked for it")
            if node.actions.fenced_by or (node.role and node.actions.decision != self.decision):
                raise Violation(f"{node.name} gives way to a cluster that a worker claims")
        tokens = {each.durable.tokens.masters.get_secret_value() for each in self._world.nodes if each.durable.tokens}
        for entry in self.node.ledger.read(self.node.unix_now()):
            if entry.bucket != buckets.SECRETS:
                continue
            cluster_id, name, author = entry.key.split("/")
            text = self.node.vault.open(cluster_id, name, [PeerId.parse(author)])
            if text and name == KUBECONFIG:
                raise Violation(f"{self.node.name}, a worker, can open the kubeconfig")
            if text and any(token in text for token in tokens):
                raise Violation(f"{self.node.name}, a worker, can open the token of masters")
