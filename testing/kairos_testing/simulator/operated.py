"""Scenarios with admin commands: starting a new cluster generation, and two clusters that meet in one network."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.cluster.election import Rules
from kairos_core.cluster.paxos import Decision
from kairos_testing.simulator.invariants import Violation, held
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, boot_eagerly, heal, revive, scenario, split, write
from kairos_testing.simulator.world import World


def new_generations(world: World) -> None:
    """A new cluster generation replaces lost masters, which then come back. All nodes must join the new cluster.

    The network is partitioned meanwhile.
    """
    nodes = boot_eagerly(world, within=0.5)
    world.settle(AGREE)
    for number in range(2, 2 + world.random.randint(1, 3)):
        _lose_masters(world, nodes)
        asking = world.random.choice(world.up())
        asking.ask_for_generation()
        for _ in range(world.random.randint(0, 3)):
            world.run(until=world.now + world.random.choice((0.05, 0.4, 6.0)) * world.random.random())
            split(world, nodes)
            if world.random.random() < 0.4:
                revive(world, world.random.choice(nodes))
            if world.random.random() < 0.2:  # on both sides of the partition
                world.random.choice(world.up()).ask_for_generation()
        world.run(until=world.now + world.random.uniform(0.2, 12.0))
        for node in nodes:
            revive(world, node)
        heal(world)
        if any(node.durable.generation < number for node in nodes):
            _insist(world, nodes, number)
    _adopt_all(world)


scenario(new_generations, weight=3)


def _insist(world: World, nodes: list[SimulatedNode], number: int) -> None:
    """Run `kairos cluster new-generation` on the first master, because an earlier attempt had no effect.

    Raises Violation.
    """
    moved = [node for node in nodes if node.durable.generation >= number]
    if moved:
        raise Violation(f"generation {number} began for {', '.join(node.name for node in moved)} alone")
    decision = nodes[0].actions.decision
    assert decision is not None
    next(node for node in nodes if node.peer == decision.init).ask_for_generation()
    world.settle(AGREE)
    behind = [node.name for node in nodes if node.durable.generation < number]
    if behind:
        raise Violation(f"a master asked for generation {number}, and {', '.join(behind)} never moved on")


def _lose_masters(world: World, nodes: list[SimulatedNode]) -> None:
    """Crash the masters, or partition them from the other nodes."""
    masters = [node for node in nodes if node.durable.served] or [world.random.choice(nodes)]
    if world.random.random() < 0.5:
        world.part(masters, [node for node in nodes if node not in masters])
        return
    for node in masters[: len(nodes) - 1]:
        node.crash()


def _adopt_all(world: World) -> None:
    """Run `kairos cluster adopt` on each machine with an old control plane, and check that all nodes are ready."""
    for _ in range(len(world.nodes)):
        waiting = [node for node in world.up() if held(node) and node.actions.decision is not None]
        if not waiting:
            break
        # The new initialiser first: the others wait for its cluster.
        node = min(waiting, key=lambda node: node.actions.decision is None or node.peer != node.actions.decision.init)
        assert node.actions.decision is not None
        node.adopt(node.actions.decision)
        world.settle(AGREE)
    if stranded := [node.name for node in world.up() if node.actions.phase != "ready"]:
        raise Violation(f"all nodes adopted the new cluster, but {', '.join(stranded)} are not ready")


@scenario
def two_clusters_meet(world: World) -> None:
    """Two partitions each form a cluster, and then reconnect. Only one cluster may then accept new nodes.

    Two clusters can form because the quorum is too small.
    """
    world.watch.allows_rivals = True
    quorum = world.random.choice((2, 2, 3))
    sizes = [quorum + world.random.randint(0, 2) for _ in range(2)]
    sizes[0] = max(sizes[0], 2 * quorum - sizes[1])
    nodes = [world.add(Rules("kairos", quorum=quorum, nodes_to_start=quorum)) for _ in range(sum(sizes))]
    sides = nodes[: sizes[0]], nodes[sizes[0] :]
    world.part(*sides)
    world.meet_all(within=2.0)
    write(world, nodes, 2)
    world.run(until=world.random.uniform(9.0, 40.0))
    if world.random.random() < 0.4:
        victim = world.random.choice(nodes)
        victim.crash()
        world.run(until=world.now + world.random.uniform(0.0, 5.0))
        revive(world, victim)
    world.heal()
    world.meet_all(within=2.0)
    world.settle(AGREE, complaints=unfenced)
    _restart_one_fenced(world)
    world.settle(AGREE, complaints=unfenced)
    for node in world.up():
        if node.actions.fenced_by is not None:
            node.adopt(node.actions.fenced_by)
    world.settle(AGREE)


def _restart_one_fenced(world: World) -> None:
    fenced = [node for node in world.up() if node.actions.fenced_by is not None]
    if fenced and world.random.random() < 0.5:
        node = world.random.choice(fenced)
        node.crash()
        revive(world, node)
        world.run(until=world.now + 2.0)


def unfenced(world: World) -> Iterator[str]:
    """Yield the problems that remain after two clusters meet. Only one of the two may still accept new nodes."""
    running = world.up()
    if len({node.ledger.digest for node in running}) > 1:
        yield "the ledgers differ"
    begun = world.watch.begun.values()
    if not begun:
        yield "no cluster was initialised"
        return
    stays = min(begun, key=lambda each: (-each.seen, each.round, each.cluster_id))
    for node in running:
        yield from _not_fenced(node, stays)
    offered = {server.cluster_id for server in running[0].view().servers}
    if offered != {stays.cluster_id}:
        yield f"{', '.join(sorted(offered)) or 'nothing'} is advertised, but the survivor is {stays.cluster_id}"


def _not_fenced(node: SimulatedNode, stays: Decision) -> Iterator[str]:
    ours = node.actions.decision
    rival = node.actions.fenced_by
    if ours is None:
        yield f"{node.name} knows of no decision"
    elif ours == stays and rival is not None:
        yield f"{node.name} is in the surviving cluster, but fenced off by {rival.cluster_id}"
    elif ours != stays and (rival != stays or node.actions.phase != "fenced"):
        yield f"{node.name} is in {ours.cluster_id} and not fenced off by {stays.cluster_id}"
    elif ours != stays and node.actions.share:
        yield f"{node.name} is fenced off and shares the secrets of its cluster"
