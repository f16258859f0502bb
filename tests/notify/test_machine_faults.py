"""Undervoltage, and a Kubernetes that keeps exiting, in the status and in the messages of agents in virtual time."""

import asyncio
import os
import signal
from functools import partial

import pytest

from tests.notify.test_clusters import DAY, MINUTE, Story, states

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

SENSOR = "/sys/class/hwmon/hwmon2"


async def warnings(story):
    """Return the findings that the laptop's status shows. They must leave its summary good."""
    status = await story.world.laptop.get("status")
    assert status["verdict"]["verdict"] == "ok", status["verdict"]
    return {(each["code"], each["subject"]): each["message"] for each in status["findings"]}


async def kill_k3s(story, host):
    pid = int(host.machine.path("/var/log/starts").read_text().splitlines()[-1].split()[0])
    await host.machine.call(partial(os.kill, pid, signal.SIGKILL))
    await story.wait(2 * MINUTE)


async def news_after_a_day(story):
    """Return the problems of the messages until a day has passed, without the daily reminder."""
    await story.world.lab.pass_time(DAY, jump=DAY / 4)
    return [row for each in await story.news(8) if each["event"] != "reminder" for row in states(each)]


async def kills(lab):
    story = await Story.begin(lab)
    master, _ = story.hosts
    await kill_k3s(story, master)
    await kill_k3s(story, master)
    await master.machine.run("kairos", "engine", "restart")
    await story.wait(MINUTE)
    await master.power_off()
    await master.power_on()
    await story.none(2)
    assert await warnings(story) == {}

    await kill_k3s(story, master)
    problem = ("kubernetes-keeps-exiting", master.name)
    assert (await warnings(story))[problem].endswith("3 times. The last time, it was killed by SIGKILL")
    assert states(await story.one(4)) == [(*problem, "open")]
    assert (*problem, "resolved") in await news_after_a_day(story)
    assert problem not in await warnings(story)


@pytest.mark.thorough
def test_three_kills_are_reported_for_a_day_but_a_restart_and_a_power_cut_do_not_count(runner):
    runner.run(kills)


async def short_undervoltage(lab):
    story = await Story.begin(lab)
    _, worker = story.hosts
    worker.machine.path(SENSOR).mkdir(parents=True)
    worker.machine.path(f"{SENSOR}/name").write_text("rpi_volt\n")
    await worker.restart_agent()
    await asyncio.sleep(10)
    for value in "10":
        worker.machine.path(f"{SENSOR}/in0_lcrit_alarm").write_text(f"{value}\n")
        await asyncio.sleep(2)
    problem = ("undervoltage", worker.name)
    assert list(await warnings(story)) == [problem]
    await worker.restart_agent()
    assert states(await story.one(5)) == [(*problem, "open")]
    assert "power supply" in (await story.world.terminal.attempt("doctor", worker.name)).text
    assert (*problem, "resolved") in await news_after_a_day(story)
    assert problem not in await warnings(story)


def test_two_seconds_of_undervoltage_are_reported_for_a_day(runner):
    runner.run(short_undervoltage)
