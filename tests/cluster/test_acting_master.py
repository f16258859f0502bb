"""The other masters take over every duty of one whose agent runs, but whose Kubernetes does not.

Give each new duty of a master a function in `DUTIES`. Virtual time has no VPN, so the duties that need it are in
tests/system/cluster/test_acting_master.py. Rollouts wait for all masters on purpose.
"""

import asyncio
import json
import time
from dataclasses import dataclass
from unittest.mock import patch

import pytest

from kairos_testing.lifecycle import membership, notifications
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.stateless_pods import create_pods, stored_pods
from kairos_testing.lifecycle.steps import applications, backups, images, outside_copy, volumes
from kairos_testing.lifecycle.virtual import new_world
from kairos_testing.lifecycle.world import World
from kairos_testing.volumes import claim_object
from kairos_testing.webhook import Webhook
from tests.kubernetes.application_objects import endpoints, ingress, service
from tests.virtual_runs import run

MAX_PODS = 77
BACKUP_INTERVAL = 240


@dataclass
class Outage:
    """The time in which one master is stopped. `name` is for new objects, and `newcomer` joins meanwhile."""

    world: World
    name: str
    newcomer: Host
    unix_began: float

    async def create(self, group, plural, body):
        return await self.world.api.ask("POST", f"/{group}/namespaces/default/{plural}", body)

    async def until_in_kubernetes(self, path, holds):
        async def look():
            return holds(await self.world.api.ask("GET", path))

        await self.world.until(f"{path} has changed", look)

    async def until_ready(self, host):
        async def look():
            return (host.name, "ready") in [(each["name"], each["state"]) for each in await self.world.members()]

        await self.world.until(f"{host.name} is ready", look)


async def kubeconfigs(it):
    it.world.api.forget_kubeconfig()
    assert (await it.world.api.ask("GET", "/api/v1/nodes"))["items"]


async def joining(it):
    await membership.install(it.world, it.newcomer)
    await it.until_ready(it.newcomer)


async def the_definition(it):
    async def has_applied_settings():
        process = it.world.engine.running(it.newcomer.machine)
        return process and process.max_pods == MAX_PODS

    await it.world.until("the new machine has the cluster's settings", has_applied_settings)


async def records_of_nodes(it):
    path = "/api/v1/namespaces/kube-system/configmaps/kairos-nodes"
    await it.until_in_kubernetes(path, lambda records: it.newcomer.name in records["data"])


async def zones(it):
    def has_zone(node):
        return node["metadata"]["labels"].get("topology.kubernetes.io/zone") == "home"

    await it.until_in_kubernetes(f"/api/v1/nodes/{it.newcomer.name}", has_zone)


async def colleagues_names_and_certificates(it):
    await applications.access(it.world)


async def probes(it):
    controller = await Webhook.start(it.newcomer.machine, 80)
    status = {"loadBalancer": {"ingress": [{"ip": str(it.newcomer.machine.ipv4)}]}}
    await it.create("api/v1", "services", service(it.name))
    await it.create("apis/discovery.k8s.io/v1", "endpointslices", endpoints(it.name, it.newcomer.name))
    await it.create("apis/networking.k8s.io/v1", "ingresses", {**ingress(it.name), "status": status})

    async def is_probed():
        return any(each.headers["host"] == f"{it.name}.kairos" for each in controller.requests())

    await it.world.until("the application is probed", is_probed)
    rows = json.loads(await it.world.terminal.read("open", "--json"))
    assert [each["state"] for each in rows if each["host"] == f"{it.name}.kairos"] == ["ready"]


async def spreading(it):
    path = "/apis/apps/v1/namespaces/kube-system/deployments"
    spec = {"replicas": 1, "selector": {"matchLabels": {"app": "coredns"}}, "template": {"spec": {}}}
    by_k3s = {"manager": "deploy@node-01", "fieldsV1": {"f:spec": {"f:replicas": {}}}}
    metadata = {"name": "coredns", "managedFields": [by_k3s]}
    body = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}
    await it.world.api.ask("POST", path, body)
    await it.until_in_kubernetes(f"{path}/coredns", lambda found: found["spec"]["replicas"] == 2)
    await it.world.api.ask("DELETE", f"{path}/coredns")


async def risks_of_a_loss(it):
    assert await it.world.laptop.get("loss-risks")


async def storage(it):
    claim = claim_object(it.name, storageClassName="local-path")
    claim["metadata"]["annotations"] = {
        "volume.kubernetes.io/selected-node": it.newcomer.name,
        "volume.kubernetes.io/storage-provisioner": "kairos.io/local-path",
    }
    name = "pvc-" + (await it.create("api/v1", "persistentvolumeclaims", claim))["metadata"]["uid"]
    path = "/api/v1/persistentvolumes"
    await it.until_in_kubernetes(path, lambda found: name in [each["metadata"]["name"] for each in found["items"]])
    await it.world.api.ask("DELETE", f"/api/v1/namespaces/default/persistentvolumeclaims/{it.name}")
    await it.world.api.ask("DELETE", f"{path}/{name}")


async def pushed_images(it):
    await images.push(it.world)
    assert await it.world.laptop.get("image-uses")


async def backups_and_moves_of_volumes(it):
    claim, owner = await volumes.any_volume(it.world)
    for target in (it.newcomer, owner):
        written = volumes.write_number(it.world, *await volumes.any_volume(it.world))
        await it.world.terminal.run("volume", "move", claim, target.name, "--yes")
        await volumes.require_data(it.world, claim, written)
    await volumes.write_and_back_up(it.world, claim, owner)


async def failover(it):
    await create_pods(it.world)
    pod = it.world.pod_of(it.newcomer)
    assert pod in await stored_pods(it.world)
    await it.newcomer.power_off()

    async def is_replaced():
        return pod not in await stored_pods(it.world)

    await it.world.until("the pod of the lost node is deleted", is_replaced)


async def notifying(it):
    async def is_reported():
        messages = it.world.notifications.received(notifications.DESTINATION)
        problems = (problem for each in messages for problem in each["problems"])
        return any(each["code"] == "machine-offline" and each["machine"] == it.newcomer.name for each in problems)

    await it.world.until("the lost machine is reported", is_reported)


async def removal(it):
    await it.world.terminal.run("node", "remove", it.newcomer.name, "--yes")
    await membership.forget(it.world, it.newcomer)
    path = f"/api/v1/nodes?fieldSelector=metadata.name={it.newcomer.name}"
    await it.until_in_kubernetes(path, lambda found: not found["items"])


async def backups_of_the_cluster(it):
    async def has_new_backup():
        return (await it.world.laptop.get("backups"))["backups"][0]["time"] > it.unix_began

    await it.world.until("a scheduled backup is taken", has_new_backup)
    await backups.back_up(it.world)


async def the_outside_copy(it):
    model = it.world.model

    async def has_newest_backup():
        it.world.bucket.update()
        return model.backups[-1].id in it.world.bucket.backups(model.definition.mirror, model.uid)

    await it.world.until("the copy has the cluster's new backup", has_newest_backup)
    await outside_copy.bring_up_to_date(it.world)


DUTIES = (
    kubeconfigs,
    joining,
    the_definition,
    records_of_nodes,
    zones,
    colleagues_names_and_certificates,
    probes,
    spreading,
    risks_of_a_loss,
    storage,
    pushed_images,
    backups_and_moves_of_volumes,
    failover,
    notifying,
    removal,
    backups_of_the_cluster,
    the_outside_copy,
)


async def three_masters_and_a_worker(lab):
    world = await new_world(lab, 1, is_verbose=False)
    world.settings |= {"site": "home", "backup": {"interval": BACKUP_INTERVAL}}
    await membership.form_cluster(world)
    [owner] = await world.workers()
    _, first = await volumes.any_volume(world)
    if first is not owner:
        await volumes.move(world)
    others = [each.name for each in await membership.ensure_workers(world, 3) if each is not owner]
    await world.terminal.run("cluster", "grow", "--masters", "3", *others, "--yes")
    await notifications.start_notifications(world)
    await outside_copy.bring_up_to_date(world)
    settings = world.new_path("settings.yaml")
    settings.write_text(json.dumps(world.engine.max_pods_settings(MAX_PODS)))
    await world.terminal.run("apply", str(settings), "--yes")
    world.engine.patience = 2 * BACKUP_INTERVAL
    return world


async def stop_each_master(lab):
    with patch("kairos_engine_k3s.engine.K3sEngine.needs_storage_class", True):  # as kubeadm and k0s do
        world = await three_masters_and_a_worker(lab)
        masters = await world.masters()
        assert len(masters) == 3
        for master in masters:
            await master.machine.run("kairos", "engine", "stop")
            await asyncio.sleep(5)  # the others hear of it
            outage = Outage(world, f"without-{master.name}", await membership.new_host(world), time.time())
            for duty in DUTIES:
                await duty(outage)
                assert world.engine.running(master.machine) is None, f"{duty.__name__} has started {master.name}"
            await master.machine.run("kairos", "engine", "start")
            for host in world.live:
                await outage.until_ready(host)


@pytest.mark.thorough
@pytest.mark.timeout(1800)
def test_every_duty_continues_while_kubernetes_is_stopped_on_any_one_master():
    run(stop_each_master, seed=1)
