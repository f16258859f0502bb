"""A loop over the hosts purges one master after the other. The machines have only a token."""

import asyncio
import os

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes import Kubectl, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from tests.system.real_cluster import NO_VPN, TIMEOUT, are_ready, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.thorough,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]

PURGE = ("kairos", "uninstall", "--purge", "--yes")


def all_see_three_masters(seen):
    return are_ready(seen) and all([each["engine"] for each in it["machines"]] == ["ready"] * 3 for it in seen)


async def purge_two_masters(lab, **settings):
    """Return the two machines that remain."""
    config = Network.new(3, 2).cloud_config(**NO_VPN, **settings)
    first, second, third = agents = [Agent(machine) for machine in lab.machines]
    for agent in agents:
        agent.configure(config)
        await agent.machine.run("kairos", "install", timeout=TIMEOUT)
    await until(agents, all_see_three_masters, TIMEOUT, "three ready masters")

    purged = await first.machine.run(*PURGE, timeout=TIMEOUT)
    refused = await second.machine.run(*PURGE, check=False, timeout=TIMEOUT)
    assert "leave two masters" in purged.stderr
    assert "removed Kubernetes and its data" in purged.stdout
    assert refused.code == 1, refused.stdout
    assert f"no quorum. Not ready: {first.name}" in refused.stderr
    await until([second, third], are_ready, TIMEOUT, "two ready masters")
    return second, third


async def test_the_second_purge_is_refused(forks):
    async with Lab(3, forks=forks, systemd=True) as lab, logs_on_failure(lab):
        install_engine(lab)
        await purge_two_masters(lab)


@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_the_second_purge_is_refused_and_the_api_still_answers(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    async with Lab(3, forks=forks, containers=True, systemd=True) as lab, logs_on_failure(lab):
        await asyncio.gather(*map(distribution.install, lab.machines))
        remaining = await purge_two_masters(
            lab, sections=distribution.sections(), plugins={"engine": distribution.engine}
        )
        for agent in remaining:  # a write needs the quorum
            kubectl = Kubectl(agent.machine, distribution.admin_kubeconfig)
            item = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": agent.name}}
            await eventually(lambda kubectl=kubectl, item=item: kubectl.apply(item), 60)
            assert (await kubectl.get("configmap", agent.name))["metadata"]["name"] == agent.name
