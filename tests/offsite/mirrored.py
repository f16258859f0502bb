"""A cluster in virtual time, with an S3 server for its outside copy."""

import asyncio
import json
import os
import signal
import sys
import time

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.lab import LabError
from kairos_testing.small_s3 import BUCKET, SmallS3
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume

URL = f"s3://{BUCKET}/home"
ACCESS_KEY = "FIRSTKEY"
SECRET_KEY = "a-secret-of-the-bucket"
HOUR = 3600

FETCH = """
import click
from kairos_app.cli.offsite_access import service_options
from kairos_app.cli.plugins.plugin_commands import fetch_cluster_file
from kairos_core.interfaces.extension import ClusterFileRequest

@click.command()
@click.argument("destination")
@click.option("--same-network", is_flag=True)
@service_options
def fetch(**options):
    return fetch_cluster_file(ClusterFileRequest(**options))

print(fetch.main(standalone_mode=False))
"""
"""The part of `kairos init --from` that reads the copy. Simulated machines lack the plugin with that command."""


class Mirrored(LabFleet):
    @classmethod
    async def form(cls, lab, count):
        cluster = await cls.create(lab)
        cluster.provider = await lab.add("provider")
        cluster.s3 = await SmallS3.start(cluster.provider)
        cluster.place = (URL, "--endpoint", cluster.s3.endpoint)
        cluster.use_key(ACCESS_KEY, SECRET_KEY)
        for number in range(count):
            node = Agent(await lab.add(f"node-{number + 1}"))
            node.configure(cluster.network.cloud_config(volumes={"restic": RESTIC}))
            await node.start()
            cluster.nodes.append(node)
            await cluster.wait_until_ready()
        return cluster

    async def wait_until_ready(self, timeout=300):
        await until(self.nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), timeout, "ready")
        script = "from kairos_app.api.client import ApiClient; print(len(ApiClient(None).get('inventory')))"

        async def has_inventory():
            done = await self.laptop.machine.run(sys.executable, "-c", script, check=False)
            return done.stdout == f"{len(self.nodes)}\n"

        await self.until("the laptop knows all nodes", has_inventory, timeout)

    def use_key(self, access_key, secret_key):
        self.s3.add_key(access_key, secret_key)
        self.environment |= {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}

    async def mirror(self, *arguments, code=0):
        return await self.kairos("backup", "mirror", *arguments, "--config", CONFIG, "--yes", code=code)

    async def outside(self):
        return json.loads(await self.kairos("backup", "list", "--outside", "--json"))

    async def findings(self):
        """Return the findings about the outside copy, by their codes."""
        done = await self.laptop.machine.run("kairos", "doctor", "--json", check=False, timeout=300)
        return {each["code"]: each for each in json.loads(done.stdout) if "offsite" in each["code"]}

    async def until(self, what, holds, timeout=600):
        deadline = time.monotonic() + timeout
        while not await holds():
            if time.monotonic() > deadline:
                raise LabError(f"still waiting until {what}: {await self.findings()} {await self.outside()}")
            await asyncio.sleep(5)

    async def until_findings(self, *codes):
        async def holds():
            return set(await self.findings()) == set(codes)

        await self.until(f"the findings are {codes}", holds)
        return await self.findings()

    async def back_up(self):
        done = await self.laptop.machine.run("kairos", "backup", "create", "--json", env=self.environment, timeout=300)
        return json.loads(done.stdout)["id"]

    async def until_written(self, kind, action):
        """Return the node that writes the next index of a kind after an action."""
        start = len(self.s3.changes())
        await action

        async def sources():
            return [each.source for each in self.s3.changes(start) if each.sha256 and f"/indexes/{kind}/" in each.name]

        await self.until(f"the copy has a new index of {kind}", sources)
        [source] = set(await sources())
        return next(each for each in self.nodes if str(each.machine.ipv4) == source)

    async def add_volume(self, name, node, master, size=0):
        """Create a volume with a backup, which starts a run of the copy."""
        directory = f"/var/lib/rancher/data/{name}"
        node.machine.path(directory).mkdir(parents=True)
        node.machine.path(f"{directory}/file").write_text(name)
        node.machine.path(f"{directory}/noise").write_bytes(os.urandom(size))
        master.machine.path("/run/tmp").mkdir(exist_ok=True)
        await add_fake_volume(master.machine, name, node.name, directory)

        async def has_backup():
            arguments = ("kairos", "volume", "backup", name)
            return not (await self.laptop.machine.run(*arguments, env=self.environment, check=False, timeout=300)).code

        await self.until(f"{name} has a backup", has_backup)

    async def reconfigure(self, text):
        """Replace the cluster's file on all nodes and on the laptop."""
        for agent in (*self.nodes, self.laptop):
            await agent.stop(signal.SIGTERM)
            agent.configure(text)
        for node in self.nodes:
            await node.start()
        await self.start_bridge()
        await self.wait_until_ready()

    async def start_bridge(self):
        arguments = ("kairos", "bridge", "--config", CONFIG)
        self.laptop.process = await self.laptop.machine.start(*arguments, env={"KAIROS_OPERATOR_KEY": KEY_FILE})

    async def start_again(self):
        """Lose all machines and the laptop, and start an empty cluster with the phrase and the file in the copy."""
        phrase = self.laptop.machine.path(KEY_FILE).read_text()
        for agent in (*self.nodes, self.laptop):
            await agent.machine.power_off()
        self.laptop = Agent(await self.lab.add(f"laptop-{len(self.lab.machines)}"))
        self.laptop.machine.path(KEY_FILE).write_text(phrase)
        fetched = await self.laptop.machine.run(sys.executable, "-c", FETCH, *self.place, env=self.environment)
        self.laptop.configure(fetched.stdout)
        node = Agent(await self.lab.add(f"node-{len(self.lab.machines)}"))
        node.configure(self.laptop.machine.path(CONFIG).read_text())
        self.nodes = [node]
        await node.start()
        await until([node], lambda seen: seen[0]["me"]["engine"] == "ready", 300, "a new cluster")
        await self.start_bridge()
        await self.wait_until_ready()


def files_with(machine, text):
    """Return the files of a machine, and its logs, that contain a text."""
    files = [*machine.path("/").rglob("*"), *(machine.directory / "log").glob("*")]
    return [str(each) for each in files if each.is_file() and text.encode() in each.read_bytes()]
