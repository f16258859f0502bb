"""A real cluster goes through each release that the acceptance suite was given, and its visitors do not notice."""

import asyncio
from functools import partial

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import oldest_distribution
from kairos_testing.lab import LabError
from tests.system.client.client import Client
from tests.system.engines import two_versions
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos_with_plan, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3600),
]


def upgrade_to(distribution):
    return ("upgrade", "kubernetes", distribution.version, "--from", str(distribution.directory))


async def require_version(cluster, distribution):
    """The API server and each kubelet have this version, and no node is cordoned."""
    number = distribution.version.partition("+")[0]  # the programs of k0s omit the build
    assert number in await cluster.kubectl.run("get", "--raw=/version")
    nodes = (await cluster.kubectl.get("nodes"))["items"]
    found = {each["metadata"]["name"]: each["status"]["nodeInfo"]["kubeletVersion"].partition("+")[0] for each in nodes}
    if found != {agent.name: number for agent in cluster.agents}:
        raise LabError(f"the kubelets have {found}")
    if cordoned := [each["metadata"]["name"] for each in nodes if each["spec"].get("unschedulable")]:
        raise LabError(f"cordoned: {cordoned}")


@pytest.mark.parametrize("masters", [1, 3], ids=["one-master", "three-masters"])
async def test_a_cluster_is_upgraded_goes_back_and_is_upgraded_to_the_newest_version(forks, masters):
    oldest = await asyncio.to_thread(oldest_distribution)
    first, *later = filter(None, (oldest, *await two_versions()))
    steps = [(upgrade_to(later[0]), later[0]), (("rollout", "undo"), first)]
    steps += [(upgrade_to(each), each) for each in later]
    async with cluster_of(forks, 3, masters, distribution=first) as cluster, pods_on_failure(cluster.kubectl):
        client = await Client.of(cluster)
        uid = await cluster.uid()
        problems = []
        for words, version in steps:
            _, found = await client.watch(partial(kairos_with_plan, cluster.laptop, *words))
            problems += [f"{words[1]} to {version.version}: {each}" for each in found]
            await eventually(partial(require_version, cluster, version), TIMEOUT)
            await cluster.until_working()
            assert await cluster.uid() == uid
        assert not problems, "\n".join(problems)
