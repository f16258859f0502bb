"""A cluster with a k3s before 1.31 keeps running, and its backups open. Real agents in virtual time."""

import re

import pytest
from kairos_engine_k3s import release

from tests.datastore.test_etcd_in_a_patch_release import Cluster
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

UNSUPPORTED = "v1.30.14+k3s2"
OLDEST = "v1.31.4+k3s1"
REFUSAL = f"Kairos supports k3s from 1.31 on, but not {UNSUPPORTED}"


async def leave_the_old_version(lab):
    supported = release.OLDEST_MINOR
    release.OLDEST_MINOR = 0  # as an earlier Kairos
    cluster = await Cluster().form(lab, UNSUPPORTED, has_etcd=False)
    release.OLDEST_MINOR = supported
    await cluster.agent.stop()
    await cluster.agent.start()
    assert await cluster.ready_version() == UNSUPPORTED
    assert "but not v1.30.15" in await cluster.upgrade("v1.30.15+k3s1", code=1)

    backup = re.search(r"Backup (\w+)", await cluster.kairos("backup create"))[1]
    await cluster.upgrade(OLDEST)
    assert REFUSAL in await cluster.kairos("rollout undo --yes", code=1)
    await cluster.kairos(f"restore {backup} --yes")
    assert await cluster.ready_version() == OLDEST

    await cluster.upgrade("v1.32.4+k3s1")
    refusal = await cluster.kairos(f"restore {backup} --yes", code=1)
    assert f"nothing was changed, because {REFUSAL}, which this backup is from. Restore it" in refusal, refusal
    return await cluster.ready_version()


def test_a_cluster_can_leave_an_unsupported_k3s_and_never_returns_to_it():
    assert run(leave_the_old_version, seed=1).result == "v1.32.4+k3s1"
