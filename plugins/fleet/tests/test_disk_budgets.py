"""Each kind of files has its own budget, and all of them stay above the kubelet's eviction thresholds."""

import shutil

import pytest
from kairos_fleet.blobs.eviction import kubelet_reserve
from kairos_fleet.blobs.store import Blob, Budget
from kairos_fleet.errors import FleetError

from kairos_testing.engines import FakeEngine

K3S = {"evictionHard": {"nodefs.available": "5%", "imagefs.available": "5%"}}


def engine_with(defaults, flags):
    engine = FakeEngine()
    engine.kubelet_settings = lambda: (defaults, flags)
    return engine


@pytest.mark.parametrize(
    ("defaults", "config", "flags", "expected"),
    [
        ({}, "", [], 150_000),
        (K3S, "", [], 50_000),
        (K3S, "evictionSoft: {nodefs.available: 30%}", [], 300_000),
        ({}, "evictionHard: {nodefs.available: 2Ki}", [], 2048),
        ({}, "{evictionHard: {nodefs.available: 2Ki}, mergeDefaultEvictionSettings: true}", [], 150_000),
        (K3S, "", ["--eviction-hard=memory.available<1Gi,nodefs.available<0.4M"], 400_000),
        ({}, "evictionHard: {nodefs.available: 100%}", [], 0),
        ({}, "{{", [], 150_000),
    ],
)
def test_the_reserve_is_the_highest_threshold_and_a_percent(tmp_path, defaults, config, flags, expected):
    (tmp_path / "10-own.conf").write_text(config)
    engine = engine_with(defaults, [f"--config-dir={tmp_path}", *flags])
    assert kubelet_reserve(engine, 1_000_000) == expected + 10_000


async def test_a_worker_near_the_kubelets_threshold_refuses_a_copy_and_says_so(network, monkeypatch):
    boss, worker = await network.with_master("worker")
    worker.store.engine = engine_with({}, [])
    usage = shutil.disk_usage("/")._replace(total=10_000_000, free=1_800_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    await boss.take(300_000)
    await network.until(lambda: any("cannot hold the newest backup" in each for each in worker.warnings()))
    assert not worker.held()


async def test_one_kind_of_files_does_not_use_the_budget_of_another(network):
    node, new = await network.add("node", quota_mb=1), Blob("0" * 64, 600_000)
    upgrade, volume = node.put(bytes(900_000)), node.put(bytes(800_000))
    node.store.pins.append(lambda: [upgrade.digest, volume.digest])
    node.store.budgets["volumes"] = Budget(limit=1_000_000, setting="the.setting", files=lambda: [volume.digest])
    node.store.require_room(new)
    with pytest.raises(FleetError, match=r"Raise the\.setting"):
        node.store.require_room(new, kind="volumes")
