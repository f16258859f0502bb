"""A master directs a move while other controllers watch and change the same objects."""

import time
from types import SimpleNamespace

import pytest
from kairos_volumes.claims import RESTORE, annotations_of
from kairos_volumes.restore import director

from plugins.volumes.tests.moving import World

VOLUME = "/api/v1/persistentvolumes/db"


@pytest.fixture
async def world(tmp_path, monkeypatch):
    return await World(tmp_path, monkeypatch).start()


@pytest.mark.parametrize(("grace_period", "result"), [(1800, "db done"), (30, "db failed the pod db does not stop")])
async def test_a_pod_may_take_its_whole_grace_period_to_stop(world, monkeypatch, grace_period, result):
    now = 0
    remove = world.remove

    async def stop_after_half_an_hour(item, **options):
        nonlocal now
        now += 100
        if item["kind"] != "Pod" or now >= 1800:
            await remove(item, **options)

    monkeypatch.setattr(world, "remove", stop_after_half_an_hour)
    monkeypatch.setattr(director, "time", SimpleNamespace(monotonic=lambda: now, time=time.time))
    await world.patch("Pod", "default", "db", {"spec": {"terminationGracePeriodSeconds": grace_period}})
    await world.direct()
    assert annotations_of(world._answer("GET", VOLUME))[RESTORE].startswith(result)
