"""An outside copy that Kairos 0.4.0 has written restores, and today's Kairos continues it."""

import asyncio
import json
import os
import re
import signal
from collections import Counter

import pytest

from bench.idling.commits import install_commit
from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.fleets import KEY_FILE
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.small_s3 import BUCKET, SmallS3
from kairos_testing.volumes import fetch_restic
from tests.system.volumes.test_volumes import TIMEOUT, Cluster, directory_of

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

RELEASE = "52c48c7f"


class Site(Cluster):
    """One node and a laptop. Both run `program`."""

    @classmethod
    async def with_laptop(cls, lab, name, network, program):
        site = cls(lab, Agent(await lab.add(f"{name}-laptop")), network)
        site.program = program
        site.machine = await lab.add(name)
        site.environment |= {"AWS_ACCESS_KEY_ID": "KEYID", "AWS_SECRET_ACCESS_KEY": "hidden"}
        site.laptop.machine.path(KEY_FILE).write_text(network.operator_key)
        return site

    async def kairos(self, *arguments):
        return (await self.laptop.machine.run(self.program, *arguments, env=self.environment, timeout=600)).stdout

    async def listed(self, *claim):
        return json.loads(await self.kairos("volume", "list", *claim, "--json"))

    async def run_node(self):
        bridge = (self.program, "bridge", "--config", CONFIG)
        self.laptop.process = await self.laptop.machine.start(*bridge, env=self.environment)
        self.nodes = [Agent(self.machine, self.program)]
        self.nodes[0].configure(self.laptop.machine.path(CONFIG).read_text())
        await self.nodes[0].start()
        await self.wait_until_ready()

    async def upgrade(self):
        for agent in (self.laptop, *self.nodes):
            await agent.stop(signal.SIGTERM)
        self.program = "kairos"
        await self.run_node()

    async def take(self, *command):
        return re.search(r"Backup (\w+)", await eventually(lambda: self.kairos(*command), TIMEOUT))[1]


async def test_a_released_copy_restores_and_is_continued_without_a_second_upload(lab: Lab, tmp_path):
    released = await asyncio.to_thread(install_commit, RELEASE, tmp_path / "release")
    install_engine(lab)
    server = await SmallS3.start(await lab.add("provider"))
    server.add_key("KEYID", "hidden")
    place = (f"s3://{BUCKET}/home", "--endpoint", server.endpoint)
    network = Network.new(1, operator=True)
    old = await Site.with_laptop(lab, "old", network, released)
    new = await Site.with_laptop(lab, "new", network, "kairos")

    async def until_listed(*names):
        async def check():
            first, *_ = json.loads(await new.kairos("backup", "list", *place, "--json"))
            if not set(names) <= {each["id"] for each in (*first["backups"], *first["volumes"])}:
                raise LabError(f"the copy lacks one of {names}: {first}")

        await eventually(check, TIMEOUT)

    old.laptop.configure(network.cloud_config(volumes={"restic": str(await asyncio.to_thread(fetch_restic))}))
    await old.run_node()
    await old.kubectl("create", "namespace", "kept")
    volume = await old.add_volume("db", old.nodes[0])
    (volume / "large").write_bytes(large := os.urandom(1_000_000))
    backup = await old.take("volume", "backup", "db")
    await old.kairos("backup", "mirror", *place, "--config", CONFIG, "--yes")
    await until_listed(backup)

    await new.kairos("init", "--from", *place, "--config", CONFIG)
    await new.run_node()
    await new.kairos("restore", *place, "--yes")
    assert "kept" in await new.kubectl("get", "namespaces")
    assert (directory_of(new.nodes[0], "db") / "large").read_bytes() == large
    await new.machine.power_off()

    await old.kairos("rotate", "--yes")
    await old.upgrade()
    (volume / "file").write_text("after the upgrade")
    backup = await old.take("volume", "backup", "db")
    await until_listed(backup, await old.take("backup", "create"))
    assert not [each for each in (await old.nodes[0].status())["findings"] if "offsite" in each["code"]]

    changes = [each for each in server.changes() if "/cluster-" in each.name]
    writers = {(each.name.split("/")[1], each.source) for each in changes}
    assert [source for _, source in sorted(writers)] == [str(old.machine.ipv4), str(new.machine.ipv4)]
    assert len(dict(writers)) == 2
    uploads = Counter(
        each.source for each in changes if each.sha256 and len(server.content(each.sha256)) > len(large) / 2
    )
    assert uploads[str(old.machine.ipv4)] == 1
