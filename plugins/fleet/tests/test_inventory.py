"""The details and the resource usage of machines."""

from __future__ import annotations

import asyncio
import json
import platform
import time
from unittest.mock import AsyncMock

import pytest
from kairos_fleet.inventory import publisher, reboot_required, usage
from kairos_fleet.messages import ask

from kairos_core import EngineError


async def test_each_machine_has_the_details_of_the_other_machines(network):
    one, two = await network.with_master("two")
    details = one.jobs["fleet"].machine_details()[two.peer]
    assert (details["kubernetes"], details["kernel"]) == ("fake 1.0", platform.release())
    assert details["boot_time"] == pytest.approx(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME), abs=5)


async def test_a_version_that_could_not_be_read_is_read_again(network, monkeypatch):
    monkeypatch.setattr(publisher, "FIRST_RETRY", 0.01)
    one, two = await network.with_master("two")
    two.engine.installed = AsyncMock(side_effect=[EngineError("no answer"), None, "v1.34.2"])
    await two.stop()
    task = asyncio.create_task(publisher.Inventory(two, holds_backups=True).run())
    try:
        await network.until(lambda: one.published(publisher.TOPIC)[two.peer]["kubernetes"] == "v1.34.2")
    finally:
        task.cancel()


async def test_invalid_details_from_a_peer_are_dropped_or_shortened(network):
    one, two = await network.with_master("two")
    entry = {"cluster": "kairos", "os": "\x1b" + "x" * 500, "kernel": [], "cpus": "8", "memory": -1, "disk": 1 << 63}
    two.publish("fleet-inventory", entry)
    assert one.jobs["fleet"].machine_details()[two.peer] == {"os": "?" + "x" * 79}


async def test_a_machine_measures_its_usage_once_for_many_requests(network):
    one, two = await network.with_master("two")
    calls = []

    async def describe_node():
        calls.append(None)
        return {"pods": 3, "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}]}

    two.engine.describe_node = describe_node
    answers = await asyncio.gather(*(ask(one, two.peer, {"request": "usage"}) for _ in range(20)))
    found = await one.fleet.usage.of(two.peer)
    assert (len(calls), answers) == (1, [found] * 20)
    assert None not in found.values()
    assert 0 < found["memory_used"] < found["memory_total"]
    assert (found["pods"], found["conditions"]) == (3, [{"type": "Ready", "status": "True", "message": ""}])


async def test_invalid_usage_from_a_peer_is_dropped_or_shortened(network):
    one, two = await network.with_master("two")
    answer = {"cpu": 7, "uptime": float("nan"), "pods": "3", "other": 1, "conditions": [{"type": "x" * 500}, 1] * 100}
    two.tamper = lambda _: json.dumps(answer).encode()
    conditions = [{"type": "x" * 200, "status": "", "message": ""}] * (usage.MAX_CONDITIONS // 2)
    assert await one.fleet.usage.of(two.peer) == {**dict.fromkeys(usage.NUMBERS), "conditions": conditions}


async def test_a_bridge_and_an_offline_machine_report_no_usage(network):
    one, two, three = await network.with_master("two", "three")
    two.engine = None
    await three.stop()
    assert [list(await one.fleet.usage.of(each.peer)) for each in (two, three)] == [["error"], ["error"]]


async def test_the_status_names_the_machines_that_need_a_reboot_until_the_file_is_gone(network, tmp_path, monkeypatch):
    monkeypatch.setattr(reboot_required, "REBOOT_REQUIRED", marker := tmp_path / "reboot-required")
    monkeypatch.setattr(reboot_required, "REBOOT_INTERVAL", 0.01)
    one, _ = await network.with_master("two")
    facts = one.jobs["fleet"].facts
    assert "reboot" not in facts()
    marker.touch()
    await network.until(lambda: "needed on boss, two after updates" in facts().get("reboot", ""))
    marker.unlink()
    await network.until(lambda: "reboot" not in facts())
