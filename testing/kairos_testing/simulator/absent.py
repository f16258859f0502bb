"""Scenarios with machines that are off for days: set values stay, deleted ones stay deleted, and no others appear."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.cluster.election import Rules
from kairos_core.ledger.buckets import VALUES, VPN_PEERS
from kairos_core.ledger.entry import LEASE
from kairos_core.node.dialer import DIAL_AGAIN
from kairos_testing.simulator.hostile import Liar
from kairos_testing.simulator.node import SimulatedNode
from kairos_testing.simulator.scenario import AGREE, revive, scenario, split
from kairos_testing.simulator.world import World

HOUR = 3600.0
DAY = 24 * HOUR
STEP = 5 * HOUR
"""Virtual seconds between two housekeeping rounds: five hours, since entries are due for renewal after six."""

KEYS = 6

REUNION = DIAL_AGAIN + 3.0
"""Virtual seconds in which machines meet again, whose last dials have failed."""

SPREAD = 15.0
"""Virtual seconds until a second machine has a new entry, at most."""


class Notebook:
    """Sets and deletes values on any machine, and remembers the expected ones: those written last."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.content: dict[tuple[str, str], object] = {}

    def change(self) -> None:
        """Set a value on some machine, delete one that it sees, or admit a VPN peer."""
        world = self._world
        node = world.random.choice(world.up())
        place = (VALUES, f"key-{world.random.randrange(KEYS)}")
        if world.random.random() < 0.2:
            place = (VPN_PEERS, str(node.peer))
        value = None if world.random.random() < 0.4 else {"peers": {}, "drawn": world.random.randrange(1 << 30)}
        if node.publish(*place, value):
            world.note(node, f"{'deletes' if value is None else 'sets'} {place[0]}/{place[1][-8:]}")
            self.content[place] = value
        world.run(until=world.now + world.random.uniform(1.1, 2.0))  # writes within one second have no order
        self._let_spread(node, place)

    def _let_spread(self, writer: SimulatedNode, place: tuple[str, str]) -> None:
        """Wait until a second machine has the entry: nobody can know what a machine that is lost had told to none.

        Just after a partition a machine still takes all others for dead. One that is alone is not waited for.
        """
        entry, deadline = writer.ledger.get(*place, writer.unix_now()), self._world.now + SPREAD
        others = [node for node in self._world.up() if node is not writer]
        while self._world.now < deadline and not any(
            node.ledger.get(*place, node.unix_now()) == entry for node in others
        ):
            self._world.run(until=self._world.now + 0.5)

    def differences(self, world: World) -> Iterator[str]:
        """Yield the differences between the expected values and those that running machines read."""
        living = world.up()
        if len({node.ledger.digest for node in living}) > 1:
            yield "the ledgers differ"
        for node in living:
            seen = {(e.bucket, e.key): e.content for e in node.ledger.read(node.unix_now()) if e.bucket in _WATCHED}
            for place, value in self.content.items():
                if (found := seen.pop(place, None)) != value:
                    yield f"{node.name} reads {found} under {'/'.join(place)}, and {value} was written last"
            if seen:
                yield f"{node.name} reads {'/'.join(next(iter(seen)))}, which nobody has written"


_WATCHED = (VALUES, VPN_PEERS)


def let_pass(world: World, seconds: float) -> None:
    """Advance all clocks by hours; running machines do their housekeeping meanwhile."""
    while seconds > 0.0:
        world.sleep(min(seconds, STEP))
        seconds -= STEP
        for _ in range(3 if world.up() else 0):
            for node in world.random.sample(world.up(), len(world.up())):
                node.tick()
                node.replica.keep_house()
                node.flush()
                world.run(until=world.now + 0.1)
            world.run(until=world.now + 0.5)


@scenario
def long_absences(world: World) -> None:
    """Machines are off for a day or for a hundred, alone or all at once, while values are set and deleted."""
    nodes, notebook = _settled(world), Notebook(world)
    acts = [_one_is_away, _one_is_away, _all_are_off, _nobody_meets, _somebody_joins]
    for _ in range(world.random.randint(2, 4)):
        notebook.change()
        world.random.choice(acts)(world, nodes, notebook)
    _come_together(world, notebook)


@scenario
def false_carriers(world: World) -> None:
    """A member carries what nobody has written, and what was replaced or deleted long ago."""
    nodes, notebook = _settled(world), Notebook(world)
    liar = Liar(world, nodes[-1])
    for _ in range(4):
        notebook.change()
    nodes[0].crash()
    let_pass(world, 1.2 * DAY)
    for _ in range(world.random.randint(2, 5)):
        notebook.change()
        world.random.choice((liar.carry_the_old, liar.carry_a_forgery))()
        if world.random.random() < 0.3:
            let_pass(world, 1.2 * DAY)
    _come_together(world, notebook)


def _settled(world: World) -> list[SimulatedNode]:
    count = world.random.choice((3, 4, 5))
    nodes = [world.add(Rules("kairos", quorum=count // 2 + 1)) for _ in range(count)]
    world.meet_all(within=1.0)
    world.settle(AGREE)
    return nodes


def _come_together(world: World, notebook: Notebook) -> None:
    """Let all running machines meet; those that are off by now may be lost for good."""
    world.heal()
    for node in world.nodes:
        if len(world.up()) < 2 or world.random.random() < 0.5:
            revive(world, node)
    world.meet_all(within=1.0)
    world.run(until=world.now + 5.0)
    let_pass(world, 1.0)
    world.settle(2 * AGREE, complaints=notebook.differences)


def _absence(world: World) -> float:
    return world.random.choice((0.5 * DAY, 26 * HOUR, 26 * HOUR, 2 * DAY))


def _one_is_away(world: World, nodes: list[SimulatedNode], notebook: Notebook) -> None:
    """One is off while the others go on, and perhaps for a hundred days; what it knows is old when it comes back."""
    away = world.random.choice(world.up())
    away.crash()
    for _ in range(world.random.randint(0, 3)):
        notebook.change()
    let_pass(world, _absence(world))
    if world.random.random() < 0.5:
        _switch_all_off(world, 100 * DAY, without=away)
    if world.random.random() < 0.3:  # it is alone for a while, and renews its entries
        world.part([away], [node for node in world.nodes if node is not away])
        revive(world, away)
        let_pass(world, 60.0)
        world.heal()
        world.meet_all(within=1.0)  # what it knew of the others has expired
    revive(world, away)
    world.run(until=world.now + REUNION)


def _all_are_off(world: World, nodes: list[SimulatedNode], notebook: Notebook) -> None:
    world.run(until=world.now + 1.0)
    _switch_all_off(world, world.random.choice((LEASE + 2 * HOUR, 100 * DAY)))


def _switch_all_off(world: World, seconds: float, without: SimulatedNode | None = None) -> None:
    running = world.up()
    for node in running:
        node.crash()
    let_pass(world, seconds)
    for node in running:
        if node is not without:
            revive(world, node)
    world.run(until=world.now + 5.0)


def _nobody_meets(world: World, nodes: list[SimulatedNode], notebook: Notebook) -> None:
    """The network falls apart for days, and values change on all sides."""
    split(world, world.nodes)
    for _ in range(world.random.randint(1, 3)):
        notebook.change()
        let_pass(world, _absence(world) / 2)
    world.heal()
    world.meet_all(within=1.0)
    world.run(until=world.now + REUNION)


def _somebody_joins(world: World, nodes: list[SimulatedNode], notebook: Notebook) -> None:
    """A new machine comes while another is away whose values it must learn from the rest."""
    away = world.random.choice(nodes)
    away.crash()
    let_pass(world, _absence(world))
    newcomer = world.add(Rules("kairos", quorum=nodes[0].rules.quorum))
    world.meet(newcomer, world.nodes, within=1.0)
    world.run(until=world.now + 3.0)
