"""Scenarios in which machines leave and masters are lost permanently, during partitions and crashes."""

from __future__ import annotations

from collections.abc import Sequence

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.masters.roles import assigner
from kairos_core.model import Role
from kairos_testing.simulator.invariants import Violation
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, heal, revive, scenario, split, write
from kairos_testing.simulator.world import World


def boot_with_ha(world: World, counts: Sequence[int] = (5, 6, 7)) -> list[SimulatedNode]:
    """Start a cluster with three masters, and wait until it converges. `counts` lists the possible cluster sizes."""
    count = world.random.choice(counts)
    rules = Rules("kairos", quorum=count // 2 + 1, nodes_to_start=count, expected=count, ha_masters=2)
    nodes = [world.add(rules) for _ in range(count)]
    world.meet_all(within=1.0)
    world.settle(AGREE)
    return nodes


@scenario
def departures(world: World) -> None:
    """Workers and masters leave one by one, while other machines crash and the network is partitioned."""
    nodes = boot_with_ha(world)
    write(world, nodes, 2)
    for _ in range(world.random.randint(1, 3)):
        here = [node for node in world.up() if not node.has_left]
        assigning = [node for node in here if node.peer == assigner(node.view(), _decision(node), ())]
        node = world.random.choice(assigning if assigning and world.random.random() < 0.4 else here)
        if node.durable.served and len(_ready_masters(world)) < 3:
            continue  # if two of three masters were gone, the last one could not remove a node during its own outage
        node.leave()
        for _ in range(world.random.randint(0, 3)):
            world.run(until=world.now + world.random.choice((0.1, 1.0, 6.0)) * world.random.random())
            here = world.up()
            if world.random.random() < 0.5 and len(here) > 2:
                split(world, here)
            if here and world.random.random() < 0.3:
                victim = world.random.choice(here)
                victim.crash()
                world.run(until=world.now + world.random.uniform(0.1, 8.0))
        world.heal()
        for other in nodes:
            if not other.has_left:
                revive(world, other)
        world.run(until=world.now + 20.0)
        heal(world)
    if world.random.random() < 0.5:
        for node in nodes:
            revive(world, node)  # machines that left return with new identities
        heal(world)


@scenario
def lost_masters(world: World) -> None:
    """Masters fail one at a time, and workers replace them. Some of the failed masters come back.

    The first master may fail too.

    If no other worker is available, a master that was replaced earlier becomes a master again.
    """
    nodes = boot_with_ha(world, (4, 5, 6, 7))
    decision = _decision(nodes[0])
    for _ in range(world.random.randint(1, 3)):
        lost = world.random.choice([node for node in _ready_masters(world) if node.is_up])
        lost.crash()
        if world.random.random() < 0.3:  # it was only restarted
            world.run(until=world.now + world.random.uniform(0.0, 0.9) * lost.spec.patience)
            revive(world, lost)
            world.meet_all(within=2.0)
            world.settle(AGREE)
            _check_masters(world, decision, lost, is_master=True)
            continue
        world.run(until=world.now + lost.spec.patience + 20.0)
        world.settle(AGREE)
        _check_masters(world, decision, lost, is_master=False)
        is_last = not any(node.is_up and node.role is Role.WORKER for node in nodes)
        if is_last or world.random.random() < 0.5:
            revive(world, lost)
            world.meet_all(within=2.0)
            world.run(until=world.now + 20.0)
            world.settle(AGREE)
            _check_masters(world, decision, lost, is_master=False)
            if lost.role is not Role.WORKER:
                raise Violation(f"{lost.name} was replaced and came back as {lost.role}")


def _check_masters(world: World, decision: Decision, lost: SimulatedNode, *, is_master: bool) -> None:
    """Check that exactly three masters are ready, and that they are the members of etcd.

    `is_master` says whether the node `lost` must be one of them.
    """
    serving = {node.peer for node in _ready_masters(world)}
    if len(serving) != 3 or serving != world.etcd.voters(decision.cluster_id):
        names = [node.name for node in world.nodes if node.peer in world.etcd.voters(decision.cluster_id)]
        raise Violation(f"{lost.name} was lost, {len(serving)} masters serve instead of three, and etcd has {names}")
    if (lost.peer in serving) is not is_master:
        must = "must" if is_master else "must not"
        raise Violation(f"{lost.name} was lost, and {must} be a master again")


def _decision(node: SimulatedNode) -> Decision:
    decision = node.actions.decision
    assert decision is not None
    return decision


def _ready_masters(world: World) -> list[SimulatedNode]:
    return [node for node in world.up() if node.durable.served and node.actions.phase == "ready"]
