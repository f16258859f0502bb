"""Machines without internet get restic from each other."""

import asyncio
import re

import pytest

from kairos_testing.agents import CONFIG
from kairos_testing.fleets import LabFleet
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.volumes import add_fake_volume, fetch_restic
from tests.system.restic_release import publish_restic

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

RESTIC, DATA = "/var/lib/kairos/volumes/restic", "/var/lib/rancher/data"


async def test_a_node_gets_restic_from_a_peer_and_a_restore_target_gets_it_from_a_holder():
    program = (await asyncio.to_thread(fetch_restic)).read_bytes()
    async with Lab() as lab:
        mirror = lab.directory / "mirror"
        file = await asyncio.to_thread(publish_restic, mirror, program)
        fleet = await LabFleet.create(lab)
        master, owner, holder = [(await fleet.add(name)).machine for name in ("master", "owner", "holder")]
        for agent in fleet.nodes:
            command = ("kairos", "start", "--config", CONFIG)
            agent.process = await agent.machine.start(*command, env={"PYTHONPATH": str(mirror)})
        await fleet.wait_until_ready()
        await owner.run("sh", "-ec", f"mkdir -p {DATA}; echo precious >{DATA}/file")
        await add_fake_volume(master, "db", "owner", DATA)

        await owner.run("sh", "-ec", f"mkdir -p {RESTIC}; mount --bind -o noexec {RESTIC} {RESTIC}")
        printed = await eventually(lambda: fleet.kairos("volume", "backup", "db", code=1), 60)
        assert f"{RESTIC} is mounted noexec" in printed
        await owner.run("sh", "-c", re.search(r"mount -o \S+ [\w/]+", printed)[0])

        assert f"copy the file to {RESTIC} on owner" in await fleet.kairos("volume", "backup", "db", code=1)
        assert not holder.path(RESTIC).exists()
        await master.run("install", "-D", str(file), f"{RESTIC}/{file.name}")
        await fleet.kairos("volume", "backup", "db")
        await eventually(lambda: holder.run("cmp", str(file), f"{RESTIC}/{file.name}"), 60)
        assert not list(holder.path(RESTIC).glob("program-*")), "a holder only stores the file"

        master.path(f"{RESTIC}/{file.name}").unlink()
        await owner.power_off()
        await fleet.kairos("volume", "restore", "db", "--to", "master", "--yes")
        assert master.path(f"{DATA}/file").read_text() == "precious\n"
