"""The crash of one part affects neither the others nor a running request."""

import asyncio

import pytest
from kairos_fleet.backup import master

from kairos_core.interfaces import supervision
from tests.failing_parts import FailingParts


@pytest.fixture
def parts(monkeypatch):
    monkeypatch.setattr(supervision, "RUN_AGAIN", 0.01)
    parts = FailingParts()
    with parts.installed():
        yield parts


async def test_no_part_leaves_a_task_behind_and_the_backups_go_on(parts, network, monkeypatch) -> None:
    boss, worker = await network.with_master("one")
    await network.until(lambda: boss.published("fleet-backups"))
    is_released = asyncio.Event()
    request = asyncio.create_task(boss.fleet.poll("slow", is_released.wait))
    await asyncio.sleep(0)
    operation = boss.fleet._operations["slow"]

    def count_tasks():
        tasks = asyncio.all_tasks() - {request}  # it ends after POLL_TIME
        return sum(not task.done() for task in tasks)

    count = count_tasks()
    places = [place for place in parts.running if place[1] != "fleet/operations"]  # that one only ends them
    assert len(places) > 20
    for place in places:
        expected = parts.starts.copy()
        expected[place] += 1
        parts.crash(place)
        await network.until(lambda: parts.starts == expected and not boss.jobs["fleet"].errors)  # noqa: B023
        await network.until(lambda: count_tasks() <= count and not worker.jobs["fleet"].errors)

    is_released.set()
    assert await operation
    await request
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    await network.until(lambda: boss.backups.health().copies == ["one"])
