"""Scenarios that begin a new cluster generation: restoring a backup, moving the master, and adding masters."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.generations.continuation import Change
from kairos_core.cluster.masters import roles
from kairos_core.errors import ControlError
from kairos_core.trust.signed_orders import GENERATION
from kairos_testing.simulator.governed import GovernedNode, give
from kairos_testing.simulator.invariants import Violation, unsettled
from kairos_testing.simulator.kubernetes import datastore_of
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, revive, scenario, split
from kairos_testing.simulator.world import World


def restores(world: World) -> None:
    """A backup is restored on other machines during partitions and crashes. Later, the old masters come back.

    The administrator may restore again on the other side of a partition, without knowing of the first restore.
    """
    nodes = _form(world, world.random.choice((None, None, 2)))
    for _ in range(world.random.randint(1, 2)):
        _lose_masters(world, nodes)
        _restore_anywhere(world)
        for _ in range(world.random.randint(0, 3)):
            _disturb(world, nodes)
            if world.random.random() < 0.25:
                _restore_anywhere(world)
        _recover(world, nodes)


scenario(restores, weight=3)


def restores_of_all_masters(world: World) -> None:
    """Three masters go back to a backup during partitions and crashes. All remain masters, and keep their Nodes."""
    nodes = _form(world, 2)
    masters = _serving(world)
    for _ in range(world.random.randint(1, 2)):
        target, *others = world.random.sample(masters, len(masters))
        origin = world.random.randbytes(4).hex()
        order_change(world, target, Change(restore=(target.peer, origin), add=tuple(each.peer for each in others)))
        for _ in range(world.random.randint(0, 3)):
            _disturb(world, nodes)
        _recover(world, nodes)
        if lost := [node.name for node in masters if node not in _serving(world)]:
            raise Violation(f"{', '.join(lost)} did not remain masters")


scenario(restores_of_all_masters, weight=2)


def moves_and_growth(world: World) -> None:
    """The only master moves to another machine. The cluster then gains masters, and must survive losing one.

    Sometimes the move is cancelled. At the end, the first master crashes, and the added masters must stay ready.
    """
    nodes = _form(world, None)
    [master] = _serving(world)
    order_change(world, master, Change(pause=True))
    for _ in range(world.random.randint(0, 2)):
        _disturb(world, nodes)
    _recover(world, nodes, is_paused=True)
    target = world.random.choice(nodes)
    order_change(
        world, master, Change() if target is master else Change(restore=(target.peer, world.random.randbytes(4).hex()))
    )
    _disturb(world, nodes)
    _recover(world, nodes)
    added = world.random.sample([node for node in nodes if node is not target], 2)
    order_change(world, target, Change(add=tuple(node.peer for node in added)))
    _disturb(world, nodes)
    _recover(world, nodes)
    target.crash()
    world.run(until=world.now + 5.0)
    if lost := [node.name for node in added if node.actions.phase != "ready" or not node.durable.served]:
        raise Violation(f"{', '.join(lost)} did not survive the loss of the first master as masters")


scenario(moves_and_growth, weight=3)


def _form(world: World, ha_masters: int | None) -> list[SimulatedNode]:
    """Form a cluster. Half of the networks have an operator key."""
    if world.random.random() < 0.5:
        world.node_type = GovernedNode
    count = world.random.choice((4, 5) if ha_masters else (3, 4))
    rules = Rules("kairos", quorum=count // 2 + 1, nodes_to_start=count, expected=count, ha_masters=ha_masters)
    nodes = [world.add(rules) for _ in range(count)]
    world.meet_all(within=0.5)
    world.settle(AGREE)
    world.after_crash = lambda node: world.at(world.now + world.random.uniform(0.1, 3.0), lambda: revive(world, node))
    return nodes


def _serving(world: World) -> list[SimulatedNode]:
    return [node for node in world.up() if node.kubernetes.serves]


def _lose_masters(world: World, nodes: list[SimulatedNode]) -> None:
    """Make a majority of the masters fail, by a partition, a crash or an erased disk. Sometimes do nothing."""
    masters = _serving(world)
    fault = world.random.random()
    lost = world.random.sample(masters, world.random.randint(len(masters) // 2 + 1, len(masters)))
    if fault < 0.35:
        world.part(lost)
    elif fault < 0.9:
        for node in lost:
            (node.crash if fault < 0.7 else node.wipe)()
    world.run(until=world.now + world.random.choice((0.1, 8.0)))


def _restore_anywhere(world: World) -> None:
    """Request a restore on a random node, with a random target node. The command may refuse."""
    asking = world.random.choice(world.up() or world.nodes)
    if asking.is_up and (candidates := asking.view().candidates()):
        with suppress(ControlError):
            order_change(
                world, asking, Change(restore=(world.random.choice(candidates), world.random.randbytes(4).hex()))
            )


def order_change(world: World, node: SimulatedNode, change: Change) -> None:
    """Begin a new cluster generation on a node, as the restore, move and grow commands do. Raises ControlError."""
    view = node.view()
    decision = node.actions.decision
    if decision is None or decision.generation != view.generation:
        raise ControlError("the node does not know its cluster yet")
    following = continuation.draft(view, decision, change, int(world.now * 1000))
    world.note(node, f"orders generation {following.generation}: {change}")
    if isinstance(node, GovernedNode):
        give(node, GENERATION, f"kairos/{following.generation}", following.encode())
    else:
        node.reconciler.continue_as(following)
        node.flush()
    world.run(until=world.now + 0.1)  # the command returns after the agent has saved its ledger


def _disturb(world: World, nodes: list[SimulatedNode]) -> None:
    """Let a random time pass, then partition the network, restart a machine, or make one crash at a random step."""
    world.run(until=world.now + world.random.choice((0.05, 0.6, 4.0)) * world.random.random())
    node = world.random.choice(nodes)
    fault = world.random.random()
    if fault < 0.35:
        split(world, nodes)
    elif fault < 0.7:
        node.crash()
        revive(world, node)
    else:
        node.fragility = 0.15
        revive(world, node)
    world.run(until=world.now + world.random.uniform(0.0, 3.0))


def _recover(world: World, nodes: list[SimulatedNode], *, is_paused: bool = False) -> None:
    """End all faults, and wait until all nodes use one cluster with the latest data."""
    for node in nodes:
        node.fragility = 0.0
        revive(world, node)
    world.heal()
    world.meet_all(within=2.0)
    world.settle(AGREE, complaints=_disagreements)
    if is_paused:
        world.settle(AGREE, complaints=lambda _: (f"{node.name} serves during a pause" for node in _serving(world)))
        return
    while _needs_restore(world):
        _restore_anywhere(world)
        world.settle(AGREE, complaints=_disagreements)
    world.settle(AGREE, complaints=_unrestored)


def _latest(world: World) -> Decision:
    decision = world.nodes[0].actions.decision
    assert decision is not None
    return decision


def _needs_restore(world: World) -> bool:
    """Return True if the cluster needs a restore, because a master that it depends on has lost its disk."""
    decision = _latest(world)
    return not any((n.peer, n.durable.incarnation) == (decision.init, decision.incarnation) for n in world.nodes) or (
        decision.continues is None and any(n.peer in decision.ha and not n.durable.served for n in world.nodes)
    )


def _disagreements(world: World) -> Iterator[str]:
    running = world.up()
    if len({node.ledger.digest for node in running}) > 1 or any(len(n.view().alive) < len(running) for n in running):
        yield "the ledgers or the lists of live nodes differ"
    elif len({node.view().confirmed for node in running}) > 1:
        yield "the nodes know different orders"
    elif any(
        node.actions.decision is None or node.view().confirmed not in (None, node.actions.decision) for node in running
    ):
        yield "a node does not follow the latest order"


def _unrestored(world: World) -> Iterator[str]:
    yield from unsettled(world)
    decision = _latest(world)
    masters = roles.masters(world.nodes[0].view(), decision)
    if (serving := {node.peer for node in _serving(world)}) != masters:
        yield f"{len(serving)} API servers run, and the cluster has {len(masters)} masters"
    for node in world.up():
        if node.kubernetes.serves not in (None, datastore_of(decision)):
            yield f"{node.name} still serves the datastore {node.kubernetes.serves}"
        if node.durable.is_demoted or node.actions.phase != "ready":
            yield f"{node.name} has not joined again: {node.actions.message}"
