"""Adding and losing masters of a cluster with an external database, in virtual time."""

import asyncio
from pathlib import Path

import pytest
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.worker_file import worker_file
from kairos_engine_k3s.launch import ARGUMENTS

from kairos_testing.virtual.programs import RESTIC
from tests.datastore.test_backups_without_objects import FLAG, SETTING, URL, Cluster, note, notes
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

KEY = "/var/lib/rancher/k3s/server/cred/encryption-config.json"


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


async def start_two_masters_and_restore_on_a_worker(lab):
    cluster = await Cluster.start(lab, 0)
    settings = {"auto": {"ha": {"external_db": URL, "master_nodes": 1}}, "minimum_nodes": 2}
    text = cluster.network.cloud_config(volumes={"restic": RESTIC}, **settings)
    masters = [await cluster.add_node(name, text) for name in ("node-1", "node-2")]
    await cluster.wait_until_ready()
    [key] = {each.machine.path(KEY).read_text() for each in masters}
    worker = await cluster.add_node("node-3", worker_file(ConfigFile.parse(Path("kairos.yaml"), text)).text)
    await cluster.wait_until_ready()
    await note(masters[0], "earlier")
    await cluster.kairos("backup", "create")
    await asyncio.sleep(30)

    for each in masters:
        await cluster.lose(each)
    await cluster.kairos("restore", "--yes")
    assert "earlier" in await notes(worker)
    assert worker.machine.path(KEY).read_text() == key
    assert "--secrets-encryption" in worker.machine.path(ARGUMENTS).read_text()


def test_all_masters_have_one_key_for_secrets_and_a_worker_gets_it_and_the_database_from_a_backup():
    run(start_two_masters_and_restore_on_a_worker, seed=1)
