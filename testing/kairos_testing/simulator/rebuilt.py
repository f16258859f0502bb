"""The scenario in which two clusters with one token have each had generations of their own before they meet."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.generations.continuation import CATCH_UP, Change
from kairos_core.cluster.generations.fencing import rivals
from kairos_core.cluster.generations.histories import SignedGeneration
from kairos_core.cluster.generations.ordered_state import confirming_order, draft_generation, replacing_order
from kairos_core.trust.signed_orders import GENERATION
from kairos_testing.simulator.governed import GovernedNode, give
from kairos_testing.simulator.invariants import Violation, held
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.restoring import order_change
from kairos_testing.simulator.scenario import AGREE, revive, scenario
from kairos_testing.simulator.world import World

_Site = list[SimulatedNode]


def separate_histories(world: World) -> None:
    """Two clusters are restored or replaced while apart, and then meet. No node may move until one is chosen.

    In each, a worker is off during these changes, and must follow them. Most networks have an operator key.
    """
    world.watch.allows_rivals = True
    if world.random.random() < 0.65:
        world.node_type = GovernedNode
    sites = [_live_apart(world, count) for count in world.random.sample((0, 1, 1, 2, 3), 2)]
    before = [_state(node) for node in world.nodes]
    world.heal()
    world.meet_all(within=2.0)
    world.run(until=world.now + world.random.uniform(0.0, 5.0))
    restarted = world.random.choice(world.nodes)
    restarted.crash()
    revive(world, restarted)
    world.run(until=world.now + CATCH_UP + 10.0)
    _require_unmoved(world, before)
    world.settle(AGREE, complaints=_unnoticed)
    kept, other = world.random.sample(sites, 2)
    if world.node_type is GovernedNode:
        if world.random.random() < 0.3:  # a mistake, which the next command corrects
            _confirm(world, other)
        _confirm(world, kept)
        _require_unmoved(world, before)
    for node in other:
        node.adopt(_cluster(kept[0]))
        world.run(until=world.now + world.random.uniform(0.0, 2.0))
    world.settle(AGREE)
    if [_state(node) for node in kept] != [before[world.nodes.index(node)] for node in kept]:
        raise Violation("the cluster that was kept has changed")


scenario(separate_histories, weight=5)


def _live_apart(world: World, changes: int) -> _Site:
    """Let new machines that find only each other form a cluster, and begin this many further generations."""
    nodes = [world.add(Rules("kairos", quorum=2, nodes_to_start=3, expected=3)) for _ in range(3)]
    world.part(nodes)
    _gather(world, nodes, generation=1)
    if world.node_type is GovernedNode and world.random.random() < 0.5:
        _sign(nodes[0], SignedGeneration(decision=_cluster(nodes[0])))
    absent = world.random.choice([node for node in nodes if not node.durable.served])
    present = [node for node in nodes if node is not absent]
    absent.crash()
    world.settle(AGREE, complaints=lambda _: (n.name for n in present if absent.peer in n.view().alive))
    for generation in range(2, 2 + changes):
        _change(world, present)
        _gather(world, present, generation)
    absent.boot()
    _gather(world, nodes, 1 + changes)
    return nodes


def _change(world: World, nodes: _Site) -> None:
    """Restore the cluster on one of its nodes, or replace it with a new one."""
    [master] = [node for node in nodes if node.durable.served]
    name = world.random.randbytes(4).hex()
    if world.random.random() < 0.6:
        order_change(world, master, Change(restore=(world.random.choice(nodes).peer, name)))
        return
    if world.node_type is GovernedNode:
        new = draft_generation(master.view(), f"kairos-{name}", None)
        assert new is not None
        _sign(master, replacing_order(master.view(), _cluster(master), new))
    else:
        master.ask_for_generation()
    world.settle(AGREE, complaints=lambda _: iter(() if held(master) else ("the cluster was not replaced",)))
    master.adopt(_cluster(master))


def _gather(world: World, nodes: _Site, generation: int) -> None:
    """Let the nodes of a site find each other, and wait until all are ready in this generation."""
    for node in nodes:
        world.meet(node, nodes, within=0.5)

    def unready(_: World) -> Iterator[str]:
        for node in nodes:
            if (node.durable.generation, node.actions.phase) != (generation, "ready"):
                yield f"{node.name} is not ready in generation {generation}: {node.actions.message}"
        if len({node.actions.decision for node in nodes}) > 1:
            yield "the nodes of one site are in different clusters"

    world.settle(AGREE, complaints=unready)


def _confirm(world: World, kept: _Site) -> None:
    """Simulate `kairos cluster confirm` on any node, and wait until exactly the other cluster is fenced off."""
    asked = world.random.choice(world.nodes)
    claim = _cluster(world.random.choice(kept))
    _sign(asked, confirming_order(asked.view(), _cluster(asked), claim, asked.reconciler.look_from(claim)))

    def unfenced(_: World) -> Iterator[str]:
        for node in world.nodes:
            if node.view().signed_rivals or node.view().chosen != _cluster(kept[0]):
                yield f"{node.name} does not know the choice"
            if node.actions.phase != ("ready" if node in kept else "fenced"):
                yield f"{node.name} is {node.actions.phase} after the choice"

    world.run(until=world.now + 1.0)
    world.settle(AGREE, complaints=unfenced)


def _sign(node: SimulatedNode, order: SignedGeneration) -> None:
    give(node, GENERATION, f"kairos/{order.decision.generation}", order.encode())


def _cluster(node: SimulatedNode) -> Decision:
    assert node.actions.decision is not None
    return node.actions.decision


def _state(node: SimulatedNode) -> tuple[object, ...]:
    return node.durable.runs, node.role, node.kubernetes.serves


def _require_unmoved(world: World, before: list[tuple[object, ...]]) -> None:
    for node, state in zip(world.nodes, before, strict=True):
        if _state(node) != state:
            raise Violation(f"{node.name} has changed from {state} to {_state(node)} without a command")


def _unnoticed(world: World) -> Iterator[str]:
    for node in world.nodes:
        if not rivals(node.view(), _cluster(node)):
            yield f"{node.name} does not see the other cluster"
