"""Each kind of files has its own budget, and all of them stay above the kubelet's eviction thresholds."""

import shutil

import pytest

from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError


async def test_a_worker_near_the_kubelets_threshold_refuses_a_copy_and_says_so(network, monkeypatch):
    boss, worker = await network.with_master("worker")
    worker.engine.kubelet_settings = lambda: ({}, [])
    usage = shutil.disk_usage("/")._replace(total=10_000_000, free=1_800_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    await boss.take(300_000)
    await network.until(lambda: any("cannot hold the newest backup" in each for each in worker.warnings()))
    assert not worker.held()


async def test_one_kind_of_files_does_not_use_the_budget_of_another(network):
    node, new = await network.add("node", quota_mb=1), Blob("0" * 64, 600_000)
    upgrade, backup = node.put(bytes(900_000)), node.put(bytes(800_000))
    node.store.pins.append(lambda: [upgrade.digest, backup.digest])
    node.store.require_room(new)
    node.store.backups = [backup.digest]
    with pytest.raises(OperationError, match=r"Raise p2p\.fleet\.quota_mb"):
        node.store.require_room(new)
