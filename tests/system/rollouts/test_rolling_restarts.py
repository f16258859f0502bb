"""`kairos apply` restarts a real k3s, and `kairos restart --reboot` its machines, while a client uses the cluster."""

import asyncio
from functools import partial

import pytest

from tests.system.client.client import Client
from tests.system.engines import distribution_with_addons
from tests.system.real_cluster import cluster_of, kairos_with_plan, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

CHANGE = "k3s: {args: [--kubelet-arg=max-pods=200]}\nk3s-agent: {args: [--kubelet-arg=max-pods=200]}\n"


async def boot_again(machine, client):
    """A lab machine that reboots itself stays off."""
    running = machine.path("/run")
    while running.exists():  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    client.expect_reboot(machine)
    await machine.power_off()
    await machine.power_on()


async def reboot_all(cluster, client):
    async with asyncio.TaskGroup() as tasks:
        boots = [tasks.create_task(boot_again(each.machine, client)) for each in cluster.agents]
        output = await kairos_with_plan(cluster.laptop, "restart", "--reboot", *(each.name for each in cluster.agents))
        assert all(each.done() for each in boots), output
    return output


@pytest.mark.parametrize("masters", [1, 3], ids=["one-master", "three-masters"])
async def test_an_apply_and_a_rolling_reboot_cost_a_replicated_application_no_request(forks, masters):
    distribution = await distribution_with_addons()
    if distribution.engine != "k3s":
        pytest.skip("not run: the flags are those of k3s")
    async with (
        cluster_of(forks, 3, masters, systemd=True, distribution=distribution) as cluster,
        pods_on_failure(cluster.kubectl),
    ):
        client = await Client.of(cluster)
        cluster.laptop.path("/run/change.yaml").write_text(CHANGE)

        _, of_apply = await client.watch(partial(kairos_with_plan, cluster.laptop, "apply", "/run/change.yaml"))
        nodes = (await cluster.kubectl.get("nodes"))["items"]
        assert [each["status"]["capacity"]["pods"] for each in nodes] == ["200"] * 3

        _, of_reboot = await client.watch(partial(reboot_all, cluster, client))
        await cluster.until_working()
        assert not of_apply + of_reboot, "\n".join(of_apply + of_reboot)
