"""The copy of the volumes outside the cluster, with real agents, real restic and the fake k3s."""

import asyncio
import os
import shutil
import subprocess

import pytest

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from tests.system.backups.test_outside_copy import use_fetched_token
from tests.system.volumes.test_volumes import SECRET, TIMEOUT, Cluster, directory_of, held_files

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

NAS = "/var/lib/nas"
UNPLUGGED = "/var/lib/usb"


async def mirror(cluster, directory):
    cluster.nodes[0].machine.path(directory).mkdir()
    await cluster.kairos("backup", "mirror", directory, "--config", CONFIG, "--volumes", "--yes")


async def until_summary(cluster, holds, what):
    await until(cluster.nodes, lambda seen: holds(seen[0]["verdict"]), TIMEOUT, what)


async def open_with_restic(cluster):
    nas = cluster.laptop.machine.path(NAS)
    [repository] = nas.glob("cluster-*/volumes/default/db/*")
    password = await cluster.kairos("volume", "password", f"{NAS}/{repository.relative_to(nas)}")

    def restic(*arguments):
        command = (cluster.settings["restic"], "--repo", repository, "--no-cache", "--no-lock", *arguments)
        return subprocess.check_output(command, env={**os.environ, "RESTIC_PASSWORD": password.strip()}, text=True)

    assert "no errors were found" in await asyncio.to_thread(restic, "check", "--read-data")
    return await asyncio.to_thread(restic, "dump", "latest", "/data/file")


async def replace_everything(lost):
    """Return an empty cluster with a new token, and a new laptop that has the operator key and the copy."""
    laptop = Agent(await lost.lab.add("new-laptop"))
    shutil.copytree(lost.nodes[0].machine.path(NAS), laptop.machine.path(NAS))
    for agent in (*lost.nodes, lost.laptop):
        await agent.machine.power_off()
    laptop.machine.path(KEY_FILE).parent.mkdir(exist_ok=True)
    laptop.machine.path(KEY_FILE).write_text(lost.network.operator_key)
    cluster = Cluster(lost.lab, laptop, lost.network)
    cluster.settings = lost.settings
    await cluster.kairos("init", "--from", NAS, "--config", CONFIG)
    use_fetched_token(cluster)
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    await cluster.join("replacement")
    await cluster.wait_until_ready()
    return cluster


@pytest.mark.remedy("kairos backup mirror")
async def test_the_volume_of_a_single_machine_returns_from_the_outside_copy(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 1)
    [old] = cluster.nodes
    await cluster.wait_until_ready()
    await mirror(cluster, UNPLUGGED)
    shutil.rmtree(old.machine.path(UNPLUGGED))
    await cluster.add_volume("db", old)
    await cluster.back_up("db")
    await until_summary(cluster, lambda summary: summary["code"] == "volume-offsite-failing", "the copy fails")
    await mirror(cluster, NAS)

    async def find_index():
        if not list(old.machine.path(NAS).glob("cluster-*/indexes/volumes/*.json")):
            raise LabError(f"the copy has no index: {await cluster.kairos('status')}")

    await eventually(find_index, TIMEOUT)
    await until_summary(cluster, lambda summary: summary["verdict"] != "wrong", "the finding is gone")

    rebuilt = await replace_everything(cluster)
    assert await open_with_restic(rebuilt) == SECRET
    [new] = rebuilt.nodes
    shutil.copytree(rebuilt.laptop.machine.path(NAS), new.machine.path(NAS))  # for the new cluster's own copy
    assert "default/db is restored on replacement" in await rebuilt.kairos("restore", NAS, "--yes")
    file = directory_of(new, "db") / "file"
    assert file.read_text() == SECRET

    file.write_text("a mistake")
    await rebuilt.roll_back("db", "--from", NAS)
    assert file.read_text() == SECRET


async def test_a_workers_volume_returns_from_a_bucket_after_the_loss_of_all_its_backups(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    master, worker = cluster.nodes
    server = await SeaweedFS.start(await lab.add("provider"))
    volume = await cluster.add_volume("db", worker)
    (volume / "large").write_bytes(large := os.urandom(20_000_000))
    await cluster.back_up("db")
    await cluster.kairos("volume", "export", "/run/tmp/export")
    place = (f"s3://{BUCKET}/home", "--endpoint", server.endpoint)
    cluster.environment |= dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), credentials(), strict=True))
    await cluster.kairos("backup", "mirror", *place, "--config", CONFIG, "--yes")

    async def is_copied():
        if "outside copy updated" not in (said := await cluster.kairos("status", "--verbose")):
            raise LabError(said)

    await eventually(is_copied, TIMEOUT)
    await cluster.lose(worker)
    for path in held_files(master):
        path.unlink()
    await cluster.restore("db", "--from", *place)
    restored = directory_of(master, "db")
    assert (restored / "large").read_bytes() == large

    (restored / "file").write_text("a mistake")
    [backup] = [each["id"] for each in await cluster.backups("db") if each["node"] == worker.name]
    await cluster.roll_back("db", backup, "--from", "/run/tmp/export")
    assert (restored / "file").read_text() == SECRET
