"""The copy of a single machine's volume in a real bucket: a power cut, the expiry, plain restic, and its deletion."""

import json
import os
import re
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import urllib3
from minio import Minio

from kairos_testing.agents import CONFIG
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from tests.system.volumes.test_volumes import SECRET, TIMEOUT, Cluster, directory_of

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

ACCESS = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), credentials(), strict=True))
MANUAL = Path(__file__).parents[3] / "docs/how-to/back-up-volumes.md"
LARGE = 10_000_000


class Provider:
    def __init__(self, machine, server):
        self.machine = machine
        self.endpoint = server.endpoint

    async def files(self, part):
        """Return the size and time of each file whose name has this part."""

        def listed():
            with urllib3.PoolManager() as http:
                client = Minio(urlsplit(self.endpoint).netloc, *credentials(), secure=False, http_client=http)
                found = client.list_objects(bucket_name=BUCKET, recursive=True)
                return {it.object_name: (it.size, it.last_modified) for it in found if part in it.object_name}

        return await self.machine.call(listed)

    async def until(self, part, holds):
        async def check():
            if not holds(files := await self.files(part)):
                raise LabError(f"the files with {part} are not as expected: {files}")

        await eventually(check, TIMEOUT)

    async def next_run(self, cluster):
        """An order that deletes nothing starts a run without a new backup."""
        before = await self.files("indexes/volumes")
        await cluster.kairos("volume", "forget", "db", "--older-than", "1000h", "--yes")
        await self.until("indexes/volumes", lambda files: files.keys() - before.keys())


def large_packs(files):
    return {name: each for name, each in files.items() if each[0] > LARGE}


async def restore_with_restic(cluster, provider, machine):
    """Return the restored directory. The machine has only the recovery phrase and the access key."""
    top = f"s3:{provider.endpoint}/{BUCKET}/home"
    refusal = await machine.run("kairos", "volume", "password", top, env=ACCESS, check=False, timeout=TIMEOUT)
    [repository] = re.findall(r"s3:\S+/volumes/default/db/\S+", refusal.stderr)
    command = re.search(r"^restic -r REPOSITORY .*", MANUAL.read_text(), re.MULTILINE)[0]
    command = command.replace("restic", cluster.settings["restic"], 1).replace("REPOSITORY", repository)
    check = command.partition(" restore ")[0] + " check --read-data"
    script = f"{check} && {command.replace('DIRECTORY', '/var/lib/restored')}"
    done = await machine.run("sh", "-c", script, env=ACCESS, timeout=TIMEOUT)
    assert "no errors were found" in done.stdout
    return machine.path("/var/lib/restored")


async def until_no_volume_finding(cluster):
    async def check():
        status = await cluster.nodes[0].status()
        if found := [each for each in status["findings"] if "volume" in each.get("code", "")]:
            raise LabError(json.dumps(found))

    await eventually(check, TIMEOUT)


async def test_the_copy_survives_a_power_cut_opens_with_restic_and_is_forgotten(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 1)
    [node] = cluster.nodes
    machine = await lab.add("provider")
    provider = Provider(machine, await SeaweedFS.start(machine))
    stranger = await lab.add("stranger")
    await stranger.run("sh", "-c", 'echo "$0" | kairos operator recover', cluster.network.operator_key, env=ACCESS)
    volume = await cluster.add_volume("db", node)
    await cluster.back_up("db")
    await cluster.until_problem("db", "only on its own machine")
    cluster.environment |= ACCESS
    place = (f"s3://{BUCKET}/home", "--endpoint", provider.endpoint)
    await cluster.kairos("backup", "mirror", *place, "--limit-mbit", "40", "--config", CONFIG, "--yes")
    await cluster.until_row("db", lambda row: row["state"] == "ok" and row["outside_copy"])
    await until_no_volume_finding(cluster)
    first_packs = await provider.files("/data/")

    (volume / "file").write_bytes(large := os.urandom(8 * LARGE))
    indexes = await provider.files("indexes/volumes")
    await cluster.kairos("volume", "backup", "db")
    await provider.until("/data/", large_packs)
    uploaded = large_packs(await provider.files("/data/"))
    await node.machine.power_off()
    assert await provider.files("indexes/volumes") == indexes, "the upload was complete before the power cut"
    assert (await restore_with_restic(cluster, provider, stranger) / "file").read_text() == SECRET
    cluster.nodes.remove(node)
    await cluster.bring_back(node)
    await provider.until("indexes/volumes", lambda files: files.keys() - indexes.keys())
    packs = await provider.files("/data/")
    assert {name: packs.get(name) for name in uploaded} == uploaded, "a file was uploaded twice"

    # The first of these prunes the repository. The copy also keeps the backup before the newest one.
    for name in ("second", "third"):
        (directory_of(node, "db") / name).write_text(name)
        await cluster.back_up("db")
    for _ in range(3):  # each backup of the objects keeps the volume of its time
        backup = re.search(r"Backup (\w+)", await cluster.kairos("backup", "create"))[1]
        await provider.until(f"-{backup}.age", bool)
    for _ in range(4):
        await provider.next_run(cluster)
    await provider.until("/data/", lambda files: first_packs.keys().isdisjoint(files))
    assert (await restore_with_restic(cluster, provider, stranger) / "file").read_bytes() == large

    await cluster.kubectl("delete", "pvc", "db")
    await cluster.kubectl("delete", "pv", "db")
    await cluster.until_row("db", lambda row: row["state"] == "claim deleted")
    assert "The copy outside the cluster loses" in await cluster.kairos("volume", "forget", "db", "--yes")
    await provider.until("/volumes/default/", lambda files: not files)

    async def is_unlisted():
        if rows := await cluster.listed():
            raise LabError(f"still listed: {rows}")

    await eventually(is_unlisted, TIMEOUT)
    await until_no_volume_finding(cluster)
