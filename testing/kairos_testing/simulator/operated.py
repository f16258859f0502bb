"""Scenarios with admin commands: starting a new cluster generation, and two clusters that meet in one network."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.generations.continuation import Change, draft
from kairos_core.cluster.generations.fencing import SAME_TIME, is_undecided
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
    world.run(until=world.now + AGREE / 2)
    complaints = partial(unfenced, stays=_cluster_to_keep(world))
    world.settle(AGREE, complaints=complaints)
    _restart_one_fenced(world)
    world.settle(AGREE, complaints=complaints)
    for node in world.up():
        if node.actions.fenced_by is not None:
            node.adopt(node.actions.fenced_by)
    world.settle(AGREE)


def _cluster_to_keep(world: World) -> Decision | None:
    """Return the cluster that must be kept, and choose it if the nodes ask. None means the larger one.

    Size must decide, unless a crash has delayed one cluster, or has made its age uncertain.
    """
    times = world.watch.begun_at.values()
    is_uncertain = any(node.lives > 1 and node.durable.intent for node in world.nodes)
    if not times or (max(times) - min(times) < SAME_TIME / 2 and not is_uncertain):
        return None
    larger = _larger(world)
    master = next(node for node in world.nodes if node.peer == larger.init)
    if is_undecided(master.view(), larger):
        master.adopt(larger)
    return master.actions.fenced_by or larger


def _larger(world: World) -> Decision:
    return min(world.watch.begun.values(), key=lambda each: (-each.seen, each.round, each.cluster_id))


def late_sites(world: World) -> None:
    """Later sites form clusters of their own, with wrong clocks and more machines. The first cluster must be kept.

    Any cluster may have reached a later generation by the time they meet.
    """
    world.watch.allows_rivals = True
    sites = [_start_site(world, 2, skew=0.0)]
    for _ in range(world.random.choice((1, 1, 2))):
        sites.append(_start_site(world, 3, skew=world.random.choice((0.0, -3e7, -50.0, 50.0))))
    established = sites[0][0].durable.runs
    ran = [node.durable.runs for node in world.nodes]
    for node in world.nodes:
        node.skew = node.skew if abs(node.skew) < 60 else 0.0  # the internet brings the time
    world.run(until=world.now + 15.0)
    restarted = world.random.choice(sites[0])
    restarted.crash()
    revive(world, restarted)
    world.meet_all(within=2.0)
    world.run(until=world.now + AGREE)
    kept = sites[0][0].actions.decision
    if kept is None or kept.cluster_id != established or ran != [node.durable.runs for node in world.nodes]:
        raise Violation("a node has changed its cluster without a command")
    world.settle(AGREE, complaints=partial(unfenced, stays=kept))
    _restart_one_fenced(world)
    for node in world.random.sample(world.nodes[2:], len(world.nodes) - 2):
        node.adopt(kept)
        world.run(until=world.now + world.random.uniform(0.0, 2.0))
    world.settle(AGREE)


scenario(late_sites, weight=4)


def _start_site(world: World, count: int, skew: float) -> list[SimulatedNode]:
    """Let new machines that find only each other form a cluster, and run it for about a minute."""
    nodes = [world.add(Rules("kairos", nodes_to_start=count), skew=skew) for _ in range(count)]
    for node in nodes:
        world.meet(node, nodes, within=1.0)
    world.run(until=world.now + world.random.uniform(45.0, 75.0))
    first = nodes[0]
    for serial in range(world.random.choice((0, 0, 0, 1, 2))):
        assert first.actions.decision is not None
        first.reconciler.continue_as(draft(first.view(), first.actions.decision, Change(), 1 + serial))
        first.flush()
        world.run(until=world.now + 3.0)
    return nodes


def _restart_one_fenced(world: World) -> None:
    fenced = [node for node in world.up() if node.actions.fenced_by is not None]
    if fenced and world.random.random() < 0.5:
        node = world.random.choice(fenced)
        node.crash()
        revive(world, node)
        world.run(until=world.now + 2.0)


def unfenced(world: World, *, stays: Decision | None = None) -> Iterator[str]:
    """Yield the problems that remain after two clusters meet. Only one of the two may still accept new nodes.

    That is `stays`, by default the larger one.
    """
    running = world.up()
    if len({node.ledger.digest for node in running}) > 1:
        yield "the ledgers differ"
    if not world.watch.begun:
        yield "no cluster was initialised"
        return
    stays = stays or _larger(world)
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
