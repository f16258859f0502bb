"""Adding and losing masters of a cluster with an external database, in virtual time."""

import asyncio

import pytest

from kairos_testing.virtual.programs import RESTIC
from tests.datastore.test_backups_without_objects import FLAG, SETTING, Cluster, note, notes
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]


async def grow_and_lose_the_first_master(lab, settings):
    cluster = await Cluster.start(lab, 1, settings)
    [first] = cluster.nodes
    await note(first, "earlier")
    second = await cluster.add_node("node-2", cluster.network.cloud_config(volumes={"restic": RESTIC}))
    await cluster.wait_until_ready()

    assert "SQLite" not in await cluster.kairos("cluster", "grow", "--masters=2", "--yes")
    await asyncio.sleep(15)
    purge = await first.machine.run("kairos", "uninstall", "--purge", check=False)  # nobody confirms it
    assert "stay in its external database" in purge.stderr

    await cluster.lose(first)
    assert "earlier" in await notes(second)
    said = await cluster.kairos("doctor", code=1)
    assert "kairos node remove node-1" in said
    assert not [word for word in ("kairos restore", "majority", "quorum") if word in said]
    assert "password of the external database" in await cluster.kairos("revoke", "node-1", "--force", "--dry-run")
    assert "etcd" not in await cluster.kairos("node", "remove", "node-1", "--yes")
    assert "does not answer" not in await cluster.kairos("status")


@pytest.mark.parametrize("settings", [SETTING, FLAG], ids=["setting", "flag"])
def test_a_worker_inherits_the_database_and_then_outlives_the_first_master(settings):
    run(grow_and_lose_the_first_master, settings, seed=1)
