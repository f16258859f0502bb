"""Three masters of a real Kubernetes go back to a backup, and a colleague keeps her access."""

import itertools
import json
import time

import pytest

from kairos_testing.agents import until
from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.client.client import Client
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, cluster_of, kairos, kairos_with_plan
from tests.system.vpn.test_wireguard_guests import join

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

FAILOVER = 120.0
"""Seconds in which the colleague must reach another master."""


async def add_colleague(cluster):
    """Follow the printed advice, and return her kubectl."""
    laptop = cluster.laptop
    issued = await laptop.run("kairos", "get-kubeconfig", "--user", "alice", env=KEY, timeout=TIMEOUT)
    assert "The server https://masters.kairos:6443" in issued.stderr, issued.stderr
    [command] = [line for line in issued.stderr.splitlines() if line.startswith("  kairos ")]
    await laptop.run("sh", "-c", f"cd /run; {command}", env=KEY, timeout=TIMEOUT)
    computer = await cluster.add_computer("colleague")
    await join(computer, laptop.path("/run/alice.conf").read_text())
    return Kubectl.with_kubeconfig(computer, issued.stdout)


async def namespaces(kubectl, when):
    began = time.monotonic()
    listed = await eventually(lambda: kubectl.get("namespaces"), FAILOVER)
    print(f"{when}: the colleague has an answer after {time.monotonic() - began:.0f} s")
    return {each["metadata"]["name"] for each in listed["items"]}


async def test_a_restore_ends_with_three_masters_and_a_colleague_needs_none_in_particular(forks):
    async with cluster_of(forks, 3, masters=3) as cluster:
        colleague = await add_colleague(cluster)
        client = await Client.of(cluster)
        backup = json.loads(await kairos(cluster.laptop, "backup", "create", "--json"))["id"]
        await cluster.kubectl.run("create", "namespace", "mistake")
        assert "mistake" in await namespaces(colleague, "before the restore")

        await client.during(lambda: kairos_with_plan(cluster.laptop, "restore", backup))
        roles = [(await each.status())["me"]["role"] for each in cluster.masters]
        assert all(each.startswith("master") for each in roles), roles
        assert "mistake" not in await namespaces(colleague, "after the restore")

        for previous, master in itertools.pairwise([None, *cluster.masters]):
            if previous:
                await previous.machine.power_on()
                await previous.start()
            await until(cluster.masters, are_ready, TIMEOUT, "three ready masters")
            await master.machine.power_off()
            assert "default" in await namespaces(colleague, f"without {master.name}")
