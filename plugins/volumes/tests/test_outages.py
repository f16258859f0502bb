"""Backups, restores and exports between two sites in virtual time, with a slow line and long outages."""

import asyncio
import json
import os
import re

import pytest

from kairos_sdk.transfers.meter import WAITING
from kairos_testing.fleets import LabFleet
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from tests.virtual_runs import run

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

DATA = "/var/lib/rancher/db"
STATE = "/var/lib/kairos/volumes"
MEGABYTES = 20
DAY = 86400


class Sites(LabFleet):
    """The volume is on the second node. The last node is alone at its site, and fetches backups with 1 MB/s."""

    @classmethod
    async def form(cls, lab, *names, without_hold=("home-master",), **settings):
        sites = await cls.create(lab)
        for name in names:
            volumes = {"restic": RESTIC, "offsite_speed_mb": 1, "hold": name not in without_hold, **settings}
            await (await sites.add(name, site=name[:4], volumes=volumes)).start()
        await sites.wait_until_ready()
        sites.master, sites.owner, sites.far = (each.machine for each in sites.nodes)
        sites.master.path("/run/tmp").mkdir(exist_ok=True)
        sites.owner.path(DATA).mkdir(parents=True)
        sites.write()
        await add_fake_volume(sites.master, "db", sites.owner.name, DATA)
        await asyncio.sleep(5)
        return sites

    def write(self):
        for number in range(MEGABYTES):
            self.owner.path(f"{DATA}/{number}").write_bytes(os.urandom(1_000_000))

    def start(self, line):
        words = line.split()
        return asyncio.create_task(
            self.laptop.machine.run("kairos", *words, env=self.environment, check=False, timeout=30 * DAY)
        )

    async def cut_when(self, machine, pattern):
        """Cut the line once a machine has five packs that match a pattern, and return their names."""
        while len(packs(machine, pattern)) < 5:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        await self.lab.partition([self.far], [each for each in self.lab.machines if each is not self.far])
        return packs(machine, pattern)

    async def wait(self, seconds):
        await asyncio.sleep(20)
        await self.lab.pass_time(seconds, jump=seconds / 10)

    async def until_problem(self, code):
        async with asyncio.timeout(400):
            while True:
                done = await self.start("volume list --json")
                [row] = json.loads(done.stdout)
                if row["backup"] and (row["problem"] or {}).get("code") == code:
                    return row
                await asyncio.sleep(5)

    def check_restored(self):
        for file in self.owner.path(DATA).iterdir():
            assert self.master.path(f"{DATA}/{file.name}").read_bytes() == file.read_bytes()


HELD = f"{STATE}/holder/files/*"
STAGED = "/var/lib/rancher/.kairos-restore-*/data/*"


def packs(machine, pattern):
    return {
        each.name for each in machine.path("/").glob(pattern[1:]) if not each.suffix and each.stat().st_size > 999_999
    }


async def a_backup_continues_by_itself_after_an_outage_of_two_days(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop", without_hold=("home-master", "home-2"))
    command = sites.start("volume backup db")
    arrived = await sites.cut_when(sites.far, HELD)
    await sites.wait(2 * DAY)
    assert (await command).code == 1
    await lab.heal()
    await sites.until_problem("volume-backup-failed")  # the master holds no second copy
    assert arrived < packs(sites.far, HELD)
    assert len(packs(sites.far, HELD)) == MEGABYTES
    assert not list(sites.owner.path(STATE).glob("owner/*/unfinished"))
    await sites.kairos("volume", "restore", "db", "--to", "home-master", "--yes")
    sites.check_restored()


async def a_node_holds_the_backup_that_a_long_outage_has_interrupted(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    command = sites.start("volume backup db")
    await sites.cut_when(sites.far, HELD)
    await sites.wait(2 * DAY)
    assert (await command).code == 1
    row = await sites.until_problem("volume-backup-failed")  # the master holds no copy
    assert row["backup"]["holders"] == ["home-2"]
    assert "only on its own machine" in row["problem"]["reason"]
    await lab.heal()
    await asyncio.sleep(400)
    assert packs(sites.owner, HELD) <= packs(sites.far, HELD)
    await sites.owner.power_off()
    await asyncio.sleep(60)
    await sites.kairos("volume", "restore", "db", "--to", "home-master", "--yes")
    await sites.owner.power_on()
    sites.check_restored()


async def an_abandoned_backup_is_deleted_after_a_week(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    await sites.kairos("volume", "backup", "db", "--no-wait")
    await sites.cut_when(sites.far, HELD)
    await sites.kairos("volume", "disable")
    await sites.wait(5 * DAY)
    assert list(sites.owner.path(STATE).glob("owner/*/unfinished/*/*"))
    assert packs(sites.far, HELD)
    await sites.wait(5 * DAY)
    assert not list(sites.owner.path(STATE).glob("owner/*/unfinished/*/*"))
    assert not packs(sites.far, HELD)


async def the_near_copy_comes_first_and_the_far_one_is_repaired_after_an_outage(lab):
    sites = await Sites.form(lab, "home-1", "home-2", "shop")
    said = await sites.kairos("volume", "backup", "db")
    assert "is stored on home-1." in said
    assert "on its way to shop" in said
    await sites.until_problem("volume-copy-pending")
    await sites.cut_when(sites.far, HELD)
    await sites.wait(1500)
    await sites.until_problem("volume-backup-failed")
    await lab.heal()
    assert (await sites.until_problem(None))["backup"]["holders"] == ["home-1", "shop"]


async def the_far_holder_replaces_a_near_one_that_dies(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    near = await sites.add("home-3", site="home", volumes={"speed_mb": 1})
    await near.start()
    await sites.wait_until_ready()
    command = sites.start("volume backup db")
    await asyncio.sleep(8)
    assert packs(near.machine, HELD)
    await near.machine.power_off()
    assert "is stored on shop." in (await command).stdout


async def a_line_that_cannot_keep_up_is_reported_until_it_has_caught_up(lab):
    sites = await Sites.form(lab, "home-1", "home-2", "shop", interval=10)
    for _ in range(3):
        await asyncio.sleep(15)
        sites.write()
    assert "p2p.volumes.interval" in (await sites.until_problem("volume-line-slow"))["problem"]["remedy"]
    await sites.until_problem(None)


async def a_repeated_restore_gets_the_files_of_the_interrupted_one(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    assert re.search(r"MB/s, \d+ s left", await sites.kairos("volume", "backup", "db"))
    command = sites.start("volume restore db --to home-master --yes")
    await sites.cut_when(sites.master, STAGED)
    await asyncio.sleep(60)
    await sites.wait(1500)
    assert WAITING in (await command).stderr
    assert "run the command again" in (await command).stderr
    file = next(sites.master.path("/").glob(STAGED[1:]))
    with file.open() as kept:
        await lab.heal()
        await asyncio.sleep(60)
        await sites.kairos("volume", "restore", "db", "--to", "home-master", "--yes")
        assert os.fstat(kept.fileno()).st_nlink == 1
    sites.check_restored()
    assert not packs(sites.master, STAGED)


async def an_abandoned_restore_is_deleted_after_a_week(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    await sites.kairos("volume", "backup", "db")
    command = sites.start("volume restore db --to home-master --yes")
    await sites.cut_when(sites.master, STAGED)
    await sites.wait(1500)
    assert (await command).code == 1
    assert packs(sites.master, STAGED)
    await sites.wait(9 * DAY)
    assert not packs(sites.master, STAGED)


async def an_export_waits_for_the_line(lab):
    sites = await Sites.form(lab, "home-master", "home-2", "shop")
    await sites.kairos("volume", "backup", "db")
    command = sites.start("volume export /var/export")
    await sites.cut_when(sites.laptop.machine, "/var/export/**/data/*/*")
    await asyncio.sleep(100)
    await lab.heal()
    assert (await command).code == 0
    assert WAITING in (await command).stderr


@pytest.mark.parametrize(
    "scenario",
    [
        a_backup_continues_by_itself_after_an_outage_of_two_days,
        the_near_copy_comes_first_and_the_far_one_is_repaired_after_an_outage,
        a_repeated_restore_gets_the_files_of_the_interrupted_one,
        pytest.param(a_node_holds_the_backup_that_a_long_outage_has_interrupted, marks=pytest.mark.thorough),
        pytest.param(an_abandoned_backup_is_deleted_after_a_week, marks=pytest.mark.thorough),
        pytest.param(an_abandoned_restore_is_deleted_after_a_week, marks=pytest.mark.thorough),
        pytest.param(the_far_holder_replaces_a_near_one_that_dies, marks=pytest.mark.thorough),
        pytest.param(a_line_that_cannot_keep_up_is_reported_until_it_has_caught_up, marks=pytest.mark.thorough),
        pytest.param(an_export_waits_for_the_line, marks=pytest.mark.thorough),
    ],
)
def test_two_sites(scenario):
    run(scenario, seed=1)
