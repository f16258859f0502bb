"""Jobs that have only two variables push a tag each and prune, with real agents and commands in virtual time."""

import asyncio
import json
import sys
import time

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.images import oci_archive
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import fake_kubectl
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

HOUR = 3600
DAY = 24 * HOUR

COUNT_ORDERS = """
from kairos_app.api.client import ApiClient
print(len(ApiClient(None).get("orders")["orders"]))
"""

DELETE_FOR_EVER = """
from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
from kairos_images.catalog import key
Signer.require(ApiClient(None), "remove").set_value(key("kairos", "shop:ancient"), None)
"""
"""The order with which Kairos 0.6.0 removes a tag."""


class Pipeline:
    @classmethod
    async def form(cls, lab, count):
        self = cls()
        install_engine(lab)
        network = Network.new(count, operator=True)
        config = network.cloud_config(vpn={"create": False}, volumes={"restic": RESTIC})
        self.variables = {"KAIROS_CLUSTER_CONFIG": config, "KAIROS_OPERATOR_KEY": network.operator_key}
        self.runner = await lab.add("runner")
        nodes = [Agent(await lab.add(f"node-{number + 1}")) for number in range(count)]
        for node in nodes:
            node.configure(config)
            await node.start()
        seen = await until(nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 300, "ready")
        self.workers = [node for node, each in zip(nodes, seen, strict=True) if each["me"]["role"] == "worker"]
        [self.master] = [node for node in nodes if node not in self.workers]
        return self

    async def job(self, *commands, tag=""):
        """Run commands in a fresh container, which is killed right after the last one."""
        await self.runner.power_on()
        if tag:
            self.runner.path("/run/image.tar").write_bytes(oci_archive(tag, [{"/app": tag.encode()}]))
            commands = ("kairos image push /run/image.tar --no-update", *commands)
        environment = self.variables | {"HOME": "/run/home", "KAIROS_AUTOSTART": "on"}
        for command in commands:
            await self.runner.run(
                *(command.split() if isinstance(command, str) else command), env=environment, timeout=600
            )
        await self.runner.power_off()

    async def create(self, kind, name, tag, replicas, **metadata):
        pod = {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "web", "image": f"localhost:376/{tag}"}]},
        }
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod}
        item = {
            "apiVersion": "apps/v1",
            "kind": kind,
            "metadata": {"namespace": "default", "name": name, **metadata},
            "spec": spec,
        }
        self.master.machine.path("/run/item.json").write_text(json.dumps(item))
        await fake_kubectl(self.master.machine, "create", "-f", "/run/item.json")

    async def tags(self):
        listed = await self.master.machine.run("kairos", "image", "list", "--json")
        return {row["name"] for row in json.loads(listed.stdout)}

    async def orders(self):
        return int((await self.master.machine.run(sys.executable, "-c", COUNT_ORDERS)).stdout)

    async def sizes(self):
        files = [each for each in self.master.machine.path("/var/lib/kairos/images").rglob("*") if each.is_file()]
        return {
            "entries": (await self.master.status())["entries"],
            "orders": await self.orders(),
            "tags": len(await self.tags()),
            "files": len(files),
        }


async def prune_by_age(lab):
    pipeline = await Pipeline.form(lab, 3)
    worker = pipeline.workers[0]
    prune = "kairos image prune --older-than 1d"
    for name in ("running", "rollback", "unused"):
        await pipeline.job(tag=f"shop:{name}")
    await pipeline.job((sys.executable, "-c", DELETE_FOR_EVER))
    await pipeline.create("Deployment", "shop", "shop:running", 1)
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "shop", "uid": "1", "controller": True}
    await pipeline.create("ReplicaSet", "shop-1", "shop:rollback", 0, ownerReferences=[owner])
    await worker.machine.power_off()
    await lab.pass_time(2 * DAY, jump=12 * HOUR)

    await pipeline.job(prune, tag="shop:young")
    kept = {"shop:running", "shop:rollback", "shop:young"}
    assert await pipeline.tags() == kept

    await lab.pass_time(10 * DAY, jump=2 * DAY)
    await worker.machine.power_on()
    await worker.start()
    await asyncio.sleep(120)
    assert await pipeline.tags() == kept, "the worker has brought back a tag that was removed while it was off"

    await pipeline.job(prune)
    before = await pipeline.orders()
    await lab.pass_time(8 * DAY, jump=2 * DAY)
    assert await pipeline.tags() == {"shop:running", "shop:rollback"}
    assert await pipeline.orders() == before - len(["ancient", "unused", "young"])


@pytest.mark.timeout(600)
def test_old_tags_go_unless_a_workload_or_its_rollback_uses_them_and_their_orders_expire():
    run(prune_by_age)


async def push_for_weeks(lab, jobs, days=21):
    """Return the sizes at the end of each day."""
    pipeline = await Pipeline.form(lab, 1)
    began = time.time()
    sizes = []
    for number in range(1, jobs + 1):
        await pipeline.job("kairos image prune --older-than 2d", tag=f"shop:commit-{number}")
        await lab.skip(began + number * days * DAY / jobs - time.time())
        await asyncio.sleep(2)
        if number * days // jobs > len(sizes):
            sizes.append(await pipeline.sizes())
    return sizes


@pytest.mark.thorough
@pytest.mark.timeout(3600)
def test_three_weeks_of_jobs_stop_growing_the_ledger_the_orders_and_the_images():
    sizes = run(push_for_weeks, 210).result
    for name in sizes[0]:
        second_week = max(day[name] for day in sizes[10:14])
        assert 0 < max(day[name] for day in sizes[17:]) <= second_week * 1.05, (name, sizes)
