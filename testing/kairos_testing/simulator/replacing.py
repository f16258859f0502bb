"""Scenarios in which a blank machine takes over from a dead one, as after `kairos node replace`."""

from __future__ import annotations

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.generations.continuation import Change
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal.leave_requests import LEAVE_REQUEST
from kairos_core.ledger.buckets import ROLES
from kairos_core.trust.signed_orders import ROLE
from kairos_testing.simulator.governed import GovernedNode, give
from kairos_testing.simulator.invariants import Violation
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, heal, revive, scenario, split
from kairos_testing.simulator.world import World


def replacements(world: World) -> None:
    """Blank machines replace dead workers and masters, during partitions and crashes. Dead workers may return.

    The successor has the same host name or another, and may have joined the cluster before the request.
    """
    if world.random.random() < 0.5:
        world.node_type = GovernedNode
    ha_masters = world.random.choice((None, 2))
    rules = _form(world, world.random.choice((3, 4)), ha_masters)
    for _ in range(world.random.randint(1, 2)):
        dead = world.random.choice([node for node in world.up() if ha_masters or not node.durable.served])
        dead.crash()
        world.run(until=world.now + 20.0)
        heir = _add(world, rules, dead.name if world.random.random() < 0.7 else "")
        world.run(until=world.now + world.random.choice((0.5, 3.0, 15.0)))
        _request(world, dead, heir)
        _disturb(world)
        world.run(until=world.now + 30.0)
        heal(world)
        if not dead.durable.served and world.random.random() < 0.5:
            revive(world, dead)
            world.run(until=world.now + 20.0)
            dead.crash()
        _check(world, dead, heir, masters=1 + (ha_masters or 0))


scenario(replacements, weight=2)


@scenario
def restores_on_a_namesake(world: World) -> None:
    """A backup is restored on a blank machine with the lost master's host name. Later, the lost master comes back."""
    rules = _form(world, 3, None)
    [lost] = [node for node in world.up() if node.durable.served]
    lost.crash()
    world.run(until=world.now + 20.0)
    fresh = _add(world, rules, lost.name)
    world.run(until=world.now + 20.0)
    fresh.tick()
    fresh.reconciler.continue_as(
        continuation.draft(fresh.view(), _decision(fresh), Change(restore=(fresh.peer, "a")), 1)
    )
    fresh.flush()
    _disturb(world)
    world.run(until=world.now + 20.0)
    revive(world, lost)
    world.run(until=world.now + 20.0)
    heal(world)
    names = (fresh.durable.node_name, lost.durable.node_name)
    if names != (lost.name, f"{lost.name}-{lost.peer.short.lower()}"):
        raise Violation(f"the restored master and the lost one have the node names {names}")


def _form(world: World, count: int, ha_masters: int | None) -> Rules:
    rules = Rules("kairos", quorum=count // 2 + 1, nodes_to_start=count, expected=count, ha_masters=ha_masters)
    for _ in range(count):
        world.add(rules)
    world.meet_all(within=0.5)
    world.settle(AGREE)
    return rules


def _add(world: World, rules: Rules, host_name: str) -> SimulatedNode:
    node = world.add(rules)
    node.name = host_name or node.name
    node.crash()
    revive(world, node)
    return node


def _request(world: World, dead: SimulatedNode, heir: SimulatedNode) -> None:
    master = world.random.choice([node for node in world.up() if node.durable.served and node is not heir])
    deadline = world.now + AGREE
    while heir.peer not in master.view().nodes:  # the command can name only a machine that it knows
        if world.now > deadline:
            raise Violation(f"{master.name} has not learned of the new machine {heir.name}")
        world.run(until=world.now + 0.1)
    names = {"name": dead.durable.name or dead.name, "node": dead.durable.node_name}
    request = {**LEAVE_REQUEST, **names, "successor": str(heir.peer), "master": bool(dead.durable.served)}
    if isinstance(master, GovernedNode):
        give(master, ROLE, dead.peer, request)
    else:
        master.tick()
        master.replica.publish(ROLES, str(dead.peer), request)
        master.flush()
    world.run(until=world.now + 0.5)


def _disturb(world: World) -> None:
    nodes = world.up()
    for _ in range(world.random.randint(0, 3)):
        world.run(until=world.now + world.random.choice((0.1, 1.0, 4.0)) * world.random.random())
        if world.random.random() < 0.4:
            split(world, nodes)
        else:
            world.random.choice(nodes).crash()
    world.heal()
    for node in nodes:
        revive(world, node)
    world.meet_all(within=2.0)


def _check(world: World, dead: SimulatedNode, heir: SimulatedNode, *, masters: int) -> None:
    """Check that every node knows the successor by the dead machine's names, and that all masters serve."""
    wanted = (dead.durable.name or dead.name, dead.durable.node_name)
    for node in world.up():
        known = node.view().nodes
        if dead.peer in known or (known[heir.peer].name, known[heir.peer].node) != wanted:
            raise Violation(f"{node.name} does not know {known[heir.peer].node} as the only {wanted}")
    decision = _decision(heir)
    serving = {node.peer for node in world.up() if node.durable.served and node.actions.phase == "ready"}
    if heir.actions.phase != "ready" or len(serving) != masters or serving != roles.masters(heir.view(), decision):
        raise Violation(f"{len(serving)} of {masters} masters serve, and the successor is {heir.actions.phase}")
    if dead.durable.served and heir.peer not in serving:
        raise Violation(f"the successor of the master {dead.name} is not a master")
    if masters > 1 and serving != world.etcd.voters(decision.cluster_id):
        raise Violation("the members of etcd are not the masters")


def _decision(node: SimulatedNode) -> Decision:
    assert node.actions.decision is not None
    return node.actions.decision
