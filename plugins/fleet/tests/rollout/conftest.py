"""Two masters and two workers on which the tests run rollouts."""

from dataclasses import replace

import pytest
from kairos_fleet.cli import rollout as commands
from kairos_fleet.rollout import driver
from kairos_fleet.rollout.kinds import Actions

from kairos_core import Role
from plugins.fleet.tests.rollout.fake_cluster import Cluster


@pytest.fixture
async def cluster(network, monkeypatch):
    made = Cluster(network)
    monkeypatch.setattr(Actions, "of", lambda self, kind: self._fleet.host.action)
    monkeypatch.setattr(commands, "ApiClient", lambda _: made)
    monkeypatch.setattr("kairos_fleet.client.rollouts.POLL", 0.01)
    monkeypatch.setattr("kairos_app.cli.signing.read_keys", lambda: {"file": network.operator})
    monkeypatch.setattr(driver, "CORDON_CHECK_DELAY", 0.05)
    monkeypatch.setattr(driver, "SAVE_RETRY", 0.05)
    monkeypatch.setattr(driver.cordons, "PAUSE", 0)
    masters = [await made.add(name) for name in ("m1", "m2", "w1", "w2")][:2]
    for node in masters:
        node.me = replace(node.me, role=Role.HA)
    network.elect(*masters)
    return made
