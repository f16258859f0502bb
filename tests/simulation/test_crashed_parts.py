"""A crashed part of a job restarts alone, and the owner learns of one that keeps crashing. Only a token is used."""

import asyncio
import json
import shlex

import pytest
from kairos_notify.observer import Observer

from kairos_core.interfaces.supervision import RUN_AGAIN
from kairos_testing.agents import Network
from kairos_testing.images import oci_archive
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from kairos_testing.webhook import Webhook
from tests.failing_parts import FailingParts
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

HOUR = 3600
VOLUME = "/var/lib/rancher/k3s/storage/db"

NOTICED = 60
"""Seconds after which all machines know of a change."""

INNER_PARTS = {
    "volumes/holder": {"volumes/repair", "volumes/forget", "volumes/expiry", "volumes/verification"},
    "notify/notifier": {"notify/destination-phone"},
}
"""The parts that another one starts and ends."""


class Home:
    """The master `nuc` with the volume `db`, the worker `pi`, a laptop, and a phone for notifications."""

    @classmethod
    async def form(cls, lab):
        self = cls()
        self.lab = lab
        config = Network.new(1).cloud_config(vpn={"create": False}, volumes={"restic": RESTIC})
        self.laptop = Host(await lab.add("laptop"), "bridge")
        await self.laptop.install(config)
        nuc = await self._add("nuc", config)
        await self._add("pi", config)
        for directory in (VOLUME, "/run/tmp"):
            nuc.machine.path(directory).mkdir(parents=True, exist_ok=True)
        nuc.machine.path(f"{VOLUME}/data").write_text("first")
        await add_fake_volume(nuc.machine, "db", "nuc", VOLUME)
        self.phone = await Webhook.start(await lab.add("phone"))
        await self.kairos(f"notify add {self.phone.url} --format json --name phone")
        await asyncio.sleep(10)
        await self.work("shop:1")
        return self

    async def _add(self, name, config):
        host = Host(await self.lab.add(name))
        await FakeK3s().install(host.machine, FakeK3s.first_version)
        await host.install(config)
        await asyncio.sleep(NOTICED)
        return host

    async def kairos(self, words, *, check=True):
        environment = {"HOME": "/var/log/home"}
        done = await self.laptop.machine.run("kairos", *shlex.split(words), env=environment, check=check, timeout=HOUR)
        return done.stdout

    async def work(self, image):
        """Run a command of each plugin with parts. Each succeeds only if it has observed its result."""
        self.laptop.machine.path("/run/image.tar").write_bytes(oci_archive(image, [{"/app": image.encode()}]))
        await self.kairos("image push --from=file --no-update /run/image.tar")
        await self.kairos("volume backup db")
        await self.kairos("backup create")
        await self.kairos("open")

    async def wait(self, minutes):
        for _ in range(4 * minutes):
            await self.lab.skip(14)
            await asyncio.sleep(1)

    async def problems(self):
        found = json.loads(await self.kairos("doctor --json", check=False))
        return {(each["code"], each["subject"]): each["message"] for each in found if each["verdict"] == "wrong"}

    def notified(self, state):
        problems = (each for message in self.phone.messages() for each in message.get("problems", ()))
        return {(each["code"], each["subject"]) for each in problems if each["state"] == state}


async def crash_each_part(home, parts):
    running = parts.running
    names = sorted({name for _, name in running})
    assert {"fleet/rollouts", "volumes/repair", "images/library", "apps/monitor", "failover/spreader"} <= set(names)
    for name in names:
        before = parts.starts.copy()
        places = [place for place in running if place[1] == name]
        for place in places:
            parts.crash(place)
        await asyncio.sleep(RUN_AGAIN + 2)
        restarted = parts.starts - before
        assert {part for _, part in restarted} == {name, *INNER_PARTS.get(name, ())}
        assert set(restarted.values()) == {1}
    await asyncio.sleep(NOTICED)
    assert parts.running == running
    await home.work("shop:2")
    assert await home.problems() == {}


async def break_two_parts(home, parts):
    parts.broken = {("nuc", "volumes/master")}
    parts.crash(("nuc", "volumes/master"))
    check = Observer.check

    async def fail_on_pi(observer):
        if parts.broken and observer._host.me.name == "pi":
            raise KeyError("an imitated bug")
        return await check(observer)

    Observer.check = fail_on_pi  # the scenario has a process of its own
    await home.wait(6)
    problems = await home.problems()
    assert "the job volumes/master failed" in problems["machine-reports-problem", "nuc"]
    assert "the job notify/notifier failed" in problems["machine-reports-problem", "pi"]
    assert "the job volumes/master failed" in await home.kairos("status", check=False)
    failures = {("job-failed", "volumes/master"), ("job-failed", "notify/notifier")}
    assert home.notified("open") == failures, home.phone.messages()

    await home.lab.skip(3 * HOUR)
    await asyncio.sleep(NOTICED)
    assert ("volume-report-outdated", "") in await home.problems()
    assert "recent backup" not in await home.kairos("doctor", check=False)

    parts.broken = set()
    await home.wait(15)
    assert await home.problems() == {}
    assert "1 of 1 have a recent backup" in await home.kairos("doctor")
    assert home.notified("resolved") >= failures


async def crash_and_break(lab):
    parts = FailingParts()
    with parts.installed():
        home = await Home.form(lab)
        await crash_each_part(home, parts)
        await break_two_parts(home, parts)
        await home.kairos("restart pi --yes")


def test_each_part_survives_a_crash_and_one_that_keeps_crashing_is_reported_everywhere():
    run(crash_and_break)
