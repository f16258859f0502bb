"""The details and the resource usage of machines."""

from __future__ import annotations

import platform
import time

import pytest


async def test_each_machine_has_the_details_of_the_other_machines(network):
    one, two = await network.with_master("two")
    details = one.jobs["fleet"].machine_details()[two.peer]
    assert (details["kubernetes"], details["kernel"]) == ("fake 1.0", platform.release())
    assert details["boot_time"] == pytest.approx(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME), abs=5)


async def test_invalid_details_from_a_peer_are_dropped_or_shortened(network):
    one, two = await network.with_master("two")
    entry = {"cluster": "kairos", "os": "\x1b" + "x" * 500, "kernel": [], "cpus": "8", "memory": -1, "disk": 1 << 63}
    two.publish("fleet-inventory", entry)
    assert one.jobs["fleet"].machine_details()[two.peer] == {"os": "?" + "x" * 79}
