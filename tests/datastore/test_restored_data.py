"""A restore, a move and a growth fail if the master then serves other data, in virtual time."""

import re
import shutil
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from kairos_engine_k3s.server_directory import ServerDirectory

from tests.datastore.test_backups_without_objects import Cluster, note, notes
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

WRONG_DATA = "runs, but its API server does not have the data that Kairos has written"


def hidden_data(other=None):
    """Put another database, by default the previous one, in place of the new one, as a disk does that is mounted."""
    replacement = ServerDirectory.replacement

    @asynccontextmanager
    async def hiding(server, needed):
        async with replacement(server, needed):
            yield
        shutil.rmtree(server.path / "db")
        shutil.copytree(other or max(server.path.parent.glob("server.previous.until-*/db")), server.path / "db")

    return patch.object(ServerDirectory, "replacement", hiding)


async def restore_onto_live_data(lab, settings):
    cluster = await Cluster.start(lab, 1, settings)
    [master] = cluster.nodes
    backup = await cluster.newest()
    for _ in range(2):  # the second time, the live data is from a restore of the same backup
        await note(master, "mistake")
        with hidden_data():
            assert WRONG_DATA in await cluster.kairos("restore", backup, "--yes", code=1)
        assert "mistake" in await notes(master)
        assert "The cluster is restored" in await cluster.kairos("restore", backup, "--yes")
        assert "mistake" not in await notes(master)


@pytest.mark.parametrize("settings", [{}, {"sections": {"k3s": {"args": ["--cluster-init"]}}}], ids=["sqlite", "etcd"])
def test_a_restore_fails_if_the_same_cluster_keeps_its_later_data(settings):
    run(restore_onto_live_data, settings, seed=1)


async def grow_with_the_old_database(lab):
    cluster = await Cluster.start(lab, 3, {})
    with hidden_data():
        assert WRONG_DATA in await cluster.kairos("cluster", "grow", "--masters", "3", "--yes", code=1)


def test_a_growth_fails_if_the_master_does_not_use_the_converted_data():
    run(grow_with_the_old_database, seed=1)


async def move_to_an_outdated_database(lab):
    cluster = await Cluster.start(lab, 2, {})
    first, second = cluster.nodes
    outdated = shutil.copytree(first.machine.path("/var/lib/rancher/k3s/server/db"), lab.directory / "outdated")
    await note(first, "latest")
    with hidden_data(outdated):
        said = await cluster.kairos("cluster", "move-master", "node-2", "--yes", code=1)
    assert WRONG_DATA in said
    await cluster.kairos("restore", re.search(r"used the backup (\w+)", said)[1], "--yes")
    assert "latest" in await notes(second)


def test_a_move_fails_if_the_new_master_has_older_data_and_no_write_is_lost():
    run(move_to_an_outdated_database, seed=1)
