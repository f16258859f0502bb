"""A real cluster whose file has only a token loses a worker's disk, and gets the volume back."""

import asyncio
import json

import pytest
import yaml

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes import Kubectl, selected_distribution
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.sites import Laptop, minimal_config
from kairos_testing.volumes import fetch_restic
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1500),
]

INTERVAL = 30
"""Seconds between two backups. By default, the first one comes after five minutes, and the next an hour later."""


def shop():
    """Return a claim of the default class, and a Deployment that writes its pod's name into an empty volume."""
    labels = {"app": "shop"}
    script = "test -e /data/orders || hostname >/data/orders; trap exit TERM; sleep 99999 & wait"
    container = {
        "name": "shop",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}]}
    deployment = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "shop"}, "spec": claim},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": deployment},
    ]


async def start(agent, distribution, token):
    """The file has the token, and what the lab needs because it has no internet."""
    volumes = {"restic": str(await asyncio.to_thread(fetch_restic)), "interval": INTERVAL}
    config = minimal_config(token, plugins={"engine": distribution.engine}, volumes=volumes)
    agent.configure(config + yaml.safe_dump(distribution.sections(elects=False)))
    await distribution.install(agent.machine)
    await agent.start()


async def read_orders(kubectl, node):
    pods = (await kubectl.get("pods", "--selector=app=shop", f"--field-selector=spec.nodeName={node}"))["items"]
    if not pods:
        raise LabError(f"the shop has no pod on {node}")
    orders = await kubectl.run("exec", pods[0]["metadata"]["name"], "--", "cat", "/data/orders")
    if not orders:
        raise LabError("the shop has written nothing yet")
    return orders


async def require_backup(laptop, holder):
    backups = json.loads((await laptop.run("kairos", "volume", "list", "shop", "--json")).stdout)
    if not any(each["size"] and holder in each["holders"] for each in backups):
        raise LabError(f"{holder} holds no backup with the file: {backups}")


async def require_offline(laptop, name):
    status = json.loads((await laptop.run("kairos", "status", "--json", check=False)).stdout)
    if any(each["alive"] for each in status["machines"] if each["name"] == name):
        raise LabError(f"{name} still counts as online")


async def test_a_cluster_with_only_a_token_gets_its_volume_back_after_the_loss_of_a_disk(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    async with Lab(2, forks=forks, containers=True) as lab, logs_on_failure(lab):
        agents = [Agent(machine) for machine in lab.machines]
        computer = await lab.add("laptop")
        token = (await computer.run("kairos", "generate-token")).stdout.strip()
        laptop = Laptop(computer, token)
        await asyncio.gather(*(start(agent, distribution, token) for agent in agents))
        seen = await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        roles = {status["me"]["name"]: status["me"]["role"] for status in seen}
        master, worker = sorted(agents, key=lambda agent: roles[agent.name])
        kubectl = Kubectl(master.machine, distribution.admin_kubeconfig)

        async with pods_on_failure(kubectl):
            await kubectl.run("cordon", master.name)
            for item in shop():
                await kubectl.apply(item)
            orders = await eventually(lambda: read_orders(kubectl, worker.name), TIMEOUT)
            await kubectl.run("uncordon", master.name)
            await eventually(lambda: require_backup(laptop, master.name), TIMEOUT)

            await worker.machine.power_off()
            await eventually(lambda: require_offline(laptop, worker.name), TIMEOUT)
            await laptop.run("kairos", "volume", "restore", "shop", "--yes", timeout=TIMEOUT)
            assert await eventually(lambda: read_orders(kubectl, master.name), TIMEOUT) == orders
