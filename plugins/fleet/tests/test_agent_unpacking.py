"""The child process that unpacks and tests an archive reports its error, and ends with the rollout's step."""

import asyncio
import os
import select
from pathlib import Path
from types import SimpleNamespace

import pytest
from kairos_fleet.agent import unpacking
from kairos_fleet.client.transfers import RolloutDownloads

from kairos_sdk.errors import OperationError


async def test_the_error_of_the_child_reaches_the_rollout(tmp_path):
    with pytest.raises(OperationError, match="installed with pip or uv, not from an archive"):
        await unpacking.unpack(tmp_path / "kairos.tar.gz", "1.0.0-a")


async def test_a_rollout_shows_that_a_machine_waits_for_memory(network, monkeypatch):
    (node,) = await network.with_master()
    monkeypatch.setattr("kairos_sdk.host.heavy_work.available_memory", lambda: 60_000_000)
    monkeypatch.setattr("kairos_sdk.transfers.watch.REFRESH", 0)
    work = unpacking.new_work()
    node.fleet.blobs.heavy_work.add(work)
    step = asyncio.create_task(unpacking.unpack(Path("kairos.tar.gz"), "1.0.0-a", work))
    await asyncio.sleep(0)
    state = await node.fleet.blobs.downloads_of(node.fleet.host.me.peer)
    step.cancel()
    await asyncio.wait([step])
    downloads = RolloutDownloads(SimpleNamespace(get=lambda *_: state.to_json()), {"pi-2": "peer"})
    lines = downloads.changes([{"name": "pi-2", "step": "preparing"}])
    assert list(lines) == ["pi-2: waiting for memory: 60.0 MB available, 100.0 MB needed"]


async def test_a_cancelled_step_kills_a_self_test_that_hangs_and_ignores_sigterm(tmp_path, monkeypatch):
    python, pipe = tmp_path / "python", tmp_path / "pipe"
    python.write_text(f"#!/bin/sh\n(trap '' TERM; exec sleep 100 >{pipe}) &\nwait\n")
    python.chmod(0o755)
    os.mkfifo(pipe)
    monkeypatch.setattr("sys.executable", str(python))
    step = asyncio.create_task(unpacking.unpack(Path("kairos.tar.gz"), "1.0.0-a"))
    with await asyncio.to_thread(pipe.open) as output:
        step.cancel()
        await asyncio.wait([step])
        poll = select.poll()
        poll.register(output, select.POLLIN)
        assert poll.poll(30_000), "the self-test is still running"
        assert output.read() == ""  # the pipe ends when its writer does
