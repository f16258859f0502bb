"""A machine whose others are off protects its data as well as a machine that is alone."""

import asyncio
import json
import shlex

import pytest

from kairos_testing.agents import CONFIG, Network
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import ENVIRONMENT, Host
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough]

HOUR = 3600
DAY = 86400
VOLUME = "/var/lib/rancher/k3s/storage/db"
NAS = "/mnt/nas/kairos"

NOTICED = 60
"""Seconds after which all machines know of a change."""


class Home:
    """The master `nuc` with the volume `db`, some workers, and a laptop."""

    @classmethod
    async def form(cls, lab, workers, **volumes):
        """`volumes` are the settings of the workers."""
        self = cls()
        self.lab = lab
        self.network = Network.new(1, operator=True)
        self.laptop = Host(await lab.add("laptop"), "bridge")
        self.laptop.machine.path(KEY_FILE).write_text(self.network.operator_key)
        await self.laptop.install(self.network.cloud_config())
        self.nuc = await self.add("nuc")
        self.workers = [await self.add(name, **volumes) for name in workers]
        for directory in (VOLUME, NAS, "/run/tmp"):
            self.nuc.machine.path(directory).mkdir(parents=True, exist_ok=True)
        self.nuc.machine.path(f"{VOLUME}/data").write_text("first")
        await add_fake_volume(self.nuc.machine, "db", "nuc", VOLUME)
        await asyncio.sleep(10)
        return self

    async def add(self, name, **volumes):
        host = Host(await self.lab.add(name))
        await FakeK3s().install(host.machine, FakeK3s.first_version)
        await host.install(self.network.cloud_config(volumes={"restic": RESTIC, **volumes}))
        await asyncio.sleep(NOTICED)
        return host

    async def kairos(self, words, *, check=True):
        done = await self.laptop.machine.run("kairos", *shlex.split(words), env=ENVIRONMENT, check=check, timeout=HOUR)
        return done.stdout

    async def write_and_wait(self, seconds=HOUR):
        path = self.nuc.machine.path(f"{VOLUME}/data")
        path.write_text(path.read_text() + " more")
        await self.lab.skip(seconds)
        await asyncio.sleep(NOTICED)

    async def holders(self):
        """Return the holders of each backup, the newest first."""
        return [each["holders"] for each in json.loads(await self.kairos("volume list db --json"))]

    async def findings(self):
        found = json.loads(await self.kairos("doctor --json", check=False))
        return {each["code"]: each for each in found if each["verdict"] != "ok" and each["code"].startswith("volume-")}

    def repository(self):
        [history] = self.nuc.machine.path("/var/lib/kairos/volumes/owner").glob("*/history.json")
        return json.loads(json.loads(history.read_text())["last"]["text"])["repository"]

    def outside(self):
        return set(self.nuc.machine.path(NAS).glob("**/snapshots/*"))

    async def switch(self, *, on):
        for worker in self.workers:
            await (worker.power_on() if on else worker.power_off())
        await asyncio.sleep(2 * NOTICED if on else NOTICED)


async def switch_the_workers_off_at_night(lab, workers, offline):
    home = await Home.form(lab, workers)
    await home.kairos("volume backup db")
    assert await home.holders() == [workers]

    await home.switch(on=False)
    await home.write_and_wait()
    assert await home.holders() == [], "a reboot of the holders is not worth a full backup"
    await home.write_and_wait(600)
    assert await home.holders() == [["nuc"]]
    assert (await home.findings())["volume-no-copy"]["message"].endswith(f"only on its own machine, because {offline}")
    assert f"the other machines are offline: {', '.join(workers)}" in await home.kairos("doctor", check=False)
    said = await home.kairos("volume backup db")
    assert "does not survive its loss" in said
    assert f"Offline: {', '.join(workers)}" in said
    repository = home.repository()

    await home.switch(on=True)
    *recent, first = await home.holders()
    assert (first, recent) == (workers, [[*workers, "nuc"]] * 3)
    assert await home.findings() == {}

    await home.kairos(f"backup mirror {NAS} --node nuc --config {CONFIG} --yes")
    await home.switch(on=False)
    for seconds in (HOUR, HOUR, 2 * DAY):  # the ledger entries of a machine expire after a day
        before = home.outside()
        await home.write_and_wait(seconds)
        await asyncio.sleep(NOTICED)
        assert home.outside() - before
        [note] = (await home.findings()).values()
        assert (note["code"], note["verdict"], offline in note["message"]) == ("volume-one-copy", "note", True)
    assert home.repository() == repository

    await home.switch(on=True)
    await home.write_and_wait(15 * DAY)
    await home.write_and_wait()
    assert (await home.holders())[0] == workers


@pytest.mark.parametrize(
    ("workers", "offline"), [(["desktop"], "desktop is offline"), (["desktop", "mac"], "desktop and mac are offline")]
)
def test_backups_of_volumes_go_on_and_the_other_machines_catch_up(workers, offline):
    run(switch_the_workers_off_at_night, workers, offline)


async def add_a_machine_that_holds_nothing(lab):
    home = await Home.form(lab, ["pi"], hold=False)
    for _ in range(2):
        await home.write_and_wait(600)
    assert await home.holders() == [["nuc"]]
    failure = (await home.findings())["volume-copy-failed"]
    assert failure["verdict"] == "wrong"
    assert failure["message"].endswith("only on its own machine, nuc. pi: p2p.volumes.hold is off")


def test_a_machine_that_refuses_backups_does_not_stop_them():
    run(add_a_machine_that_holds_nothing)


async def lose_the_only_holder(lab):
    home = await Home.form(lab, ["desktop"])
    await home.switch(on=False)
    await home.kairos("volume backup db")
    await home.kairos("backup create")
    assert await home.holders() == [["nuc"]]
    await home.switch(on=True)
    await home.nuc.power_off()
    await asyncio.sleep(NOTICED)
    await home.kairos("restore --yes")
    [restored] = home.workers[0].machine.path(VOLUME).parent.glob("*/data")
    assert restored.read_text() == "first"


def test_the_backups_of_a_night_restore_the_cluster_and_its_volume_on_the_machine_that_was_off():
    run(lose_the_only_holder)
