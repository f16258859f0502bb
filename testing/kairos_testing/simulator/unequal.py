"""Scenarios with machines that suit a master's role unequally well, or that only say so."""

from dataclasses import replace

from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.fitness import Fitness, Hardware, equal_best
from kairos_testing.simulator.invariants import Violation
from kairos_testing.simulator.scenario import AGREE, boot_eagerly, draw_count, heal, revive, scenario, split
from kairos_testing.simulator.world import World


def draw_fitness(world: World, *, has_obstacle: bool = False) -> Fitness:
    choice = world.random.choice
    hardware = Hardware(
        memory_kb=choice((1, 4, 4, 8, 64)) << 20,
        cores=choice((2, 4)),
        sync_ms=choice((None, 1, 40)),
        has_unfit_medium=choice((False, True)),
    )
    return Fitness(hardware=hardware, has_obstacle=has_obstacle)


@scenario
def unequal_machines(world: World) -> None:
    """Machines differ in size, and some or all cannot run Kubernetes until they are repaired."""
    count = draw_count(world)
    ha_masters = world.random.choice((None, count - 1))
    rules = Rules("kairos", quorum=count // 2 + 1, nodes_to_start=count, expected=count, ha_masters=ha_masters)
    nodes = [world.add(rules) for _ in range(count)]
    unfit = world.random.sample(nodes, world.random.randint(0, count))
    fitness = {node: draw_fitness(world, has_obstacle=node in unfit) for node in nodes}
    for node in nodes:
        node.set_fitness(fitness[node])
    world.meet_all(within=2.0)
    world.run(until=20.0)

    best = equal_best({node.peer: fitness[node].hardware for node in nodes if node not in unfit})
    elected = [peer for _, peer, _ in world.initialised]
    if bool(elected) != bool(best) or not set(elected) <= set(best):
        raise Violation(f"{elected} were elected, and the best machines are {best}")
    if any(node.role and node.role.is_master for node in unfit):
        raise Violation("a machine with an obstacle is a master")

    for node in unfit:
        node.crash()
        node.set_fitness(replace(fitness[node], has_obstacle=False))
        revive(world, node)
    world.settle(AGREE)
    if ha_masters and not all(node.role and node.role.is_master for node in nodes):
        raise Violation("a repaired machine has not taken the vacant position of a master")


@scenario
def changing_claims(world: World) -> None:
    """During partitions, machines keep changing what they say of themselves, so that each may count as the best."""
    nodes = boot_eagerly(world, within=0.3)
    may_be_silent = world.random.random() < 0.3  # as a node of 0.9.0 is
    for _ in range(world.random.randint(5, 30)):
        for node in world.random.sample(nodes, world.random.randint(1, len(nodes))):
            is_silent = may_be_silent and world.random.random() < 0.2
            node.set_fitness(None if is_silent else draw_fitness(world, has_obstacle=world.random.random() < 0.3))
        if world.random.random() < 0.3:
            split(world, nodes)
        elif world.random.random() < 0.3:
            world.heal()
        world.run(until=world.now + world.random.choice((0.02, 0.05, 0.3, 6.0)) * world.random.random())
    for node in nodes:
        node.set_fitness(draw_fitness(world))
    heal(world)
