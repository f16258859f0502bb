"""The order of probes that all nodes share."""

from __future__ import annotations

import pytest

from kairos_core.gossip.membership import Membership
from kairos_core.gossip.probe_targets import distances
from kairos_core.gossip.wire import TAG, Life
from kairos_core.model import PeerId


@pytest.mark.parametrize("peers", [1, 2, 5, 64])
def test_a_probe_round_targets_each_peer_exactly_once(peers: int) -> None:
    turns = range(1000 * peers, 1001 * peers)
    assert sorted(distances(turn, peers)[0] for turn in turns) == list(range(peers))
    assert all(sorted(distances(turn, peers)) == list(range(peers)) for turn in turns)


def test_the_probe_order_differs_between_rounds() -> None:
    assert distances(0, 20) != distances(20, 20)


@pytest.mark.parametrize("distance", range(4))
def test_every_node_is_probed_by_exactly_one_peer_in_each_probe_interval(distance: int) -> None:
    tags = [bytes([number]) * TAG for number in (9, 200, 1, 77, 30)]
    probed = []
    for ours in tags:
        table = Membership(ours)
        for tag in set(tags) - {ours}:
            table.become(table.add(PeerId(tag * 4), tag, [])[0], Life.ALIVE)
        probed.append(table.ahead(distance).tag)
    assert sorted(probed) == sorted(tags)
