"""Corrupt entries are restored from peers, even if their author is offline and their lease has expired."""

import pytest

from kairos_core.cluster.election.rounds import Rules
from kairos_testing.simulator import World
from kairos_testing.simulator.absent import DAY, advance_clocks
from kairos_testing.simulator.scenario import AGREE

pytestmark = pytest.mark.simulation


def test_corrupt_values_are_restored_from_peers_while_their_author_is_offline() -> None:
    world = World(1)
    nodes = [world.add(Rules("kairos", quorum=2)) for _ in range(4)]
    world.meet_all(within=1.0)
    world.settle(AGREE)
    for number in range(30):
        nodes[0].publish("values", f"key {number}", number)
    world.run(until=world.now + 3.0)
    nodes[0].crash()
    advance_clocks(world, 3 * DAY)
    damaged = nodes[1]
    damaged.crash()
    assert len(damaged.disk.entries) > 30
    damaged.disk.entries = {place: raw[:-1] + bytes([raw[-1] ^ 4]) for place, raw in damaged.disk.entries.items()}
    damaged.boot()
    assert damaged.get("values", "key 7") is None
    world.meet_all(within=1.0)
    advance_clocks(world, 60.0)
    world.settle(AGREE)
    found = [entry.content for number in range(30) if (entry := damaged.get("values", f"key {number}"))]
    assert found == list(range(30))
    assert "bad_signature" not in damaged.gossip.drops
