"""Slow disks in virtual time."""

import os
import time

import pytest

pytestmark = pytest.mark.simulation


def time_of_syncs():
    start = time.monotonic()
    with open("/root/file", "wb") as file:
        os.fsync(file)
        os.fdatasync(file)
    os.sync()
    return round(time.monotonic() - start)


async def slow_and_fast(lab):
    slow = await lab.add("slow")
    fast = await lab.add("fast")
    slow.set_fsync_time(3)
    await slow.power_off()
    await slow.power_on()
    return await slow.call(time_of_syncs), await fast.call(time_of_syncs)


def test_each_fsync_takes_the_time_of_its_machine_even_after_a_power_cut(runner):
    assert runner.run(slow_and_fast).result == (9, 0)
