"""The real restic on a machine whose memory a cgroup limits."""

import asyncio
import os
import sys

import pytest

from kairos_sdk.host.files import read_or_empty
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.lab.limits import limit_memory
from tests.system.volumes.test_volumes import TIMEOUT, Cluster

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

MB = 1_000_000
LIMIT = 700 * MB

# A pod with a memory request. Whenever a file names a size, it allocates all memory but that.
POD = """
import time
from pathlib import Path
from kairos_sdk.host.memory_usage import available_memory

Path("/proc/self/oom_score_adj").write_text("300")
order, held = Path("/run/leave"), []
while True:
    while not order.exists():
        time.sleep(0.02)
    left = int(order.read_text())
    while held and available_memory() < left:
        held.pop()
    while available_memory() > left:
        held.append(b"x" * 2_000_000)
    order.unlink()
"""

GROWING_POD = """
import os, sys
held = []
while os.path.exists(sys.argv[1]):
    held.append(b"x" * 100_000)
"""


async def leave_available(machine, size):
    machine.path("/run/draft").write_text(str(size))
    machine.path("/run/draft").rename(machine.path("/run/leave"))
    await eventually(lambda: machine.run("test", "!", "-e", "/run/leave"), TIMEOUT)


async def until_restic_runs(machine):
    """Return its directory in /proc."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            for process in machine.path("/proc").glob("[0-9]*"):
                if read_or_empty(process / "cmdline").startswith(("restic\0backup", "restic\0restore")):
                    return process
            await asyncio.sleep(0.02)


async def kill_by_shortage(machine):
    """Let a pod grow until the kernel has killed restic, which stands still so that it cannot finish first."""
    restic = await until_restic_runs(machine)
    await machine.run("sh", "-c", f"kill -STOP {restic.name}")
    assert (restic / "oom_score_adj").read_text() == "1000\n"
    await machine.run(sys.executable, "-c", GROWING_POD, f"/proc/{restic.name}/root", timeout=TIMEOUT)


async def test_restic_waits_for_memory_gets_by_with_250_mb_and_is_killed_before_a_pod():
    async with Lab(containers=True) as lab:
        cluster = await Cluster.form(lab, 2)
        machine = cluster.nodes[1].machine
        photo = await cluster.add_volume("photos", cluster.nodes[1]) / "photo"
        content = os.urandom(60 * MB)
        photo.write_bytes(content)
        await limit_memory(machine, LIMIT)
        pod = await machine.start(sys.executable, "-c", POD)

        await leave_available(machine, 80 * MB)
        backup = await cluster.laptop.machine.start("kairos", "volume", "backup", "photos", env=cluster.environment)
        async with asyncio.timeout(TIMEOUT):
            while "(node-2: waiting for memory: " not in backup.last_lines(10):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        await leave_available(machine, 250 * MB)
        assert await backup.wait(TIMEOUT) == 0

        photo.write_bytes(b"newer")
        for words in (("backup", "photos"), ("restore", "photos", "--replace-existing", "--yes")):
            said, _ = await asyncio.gather(cluster.kairos("volume", *words, code=1), kill_by_shortage(machine))
            assert "node-2 ran out of memory, so the kernel killed the" in said
            assert photo.read_bytes() == b"newer"

        await cluster.roll_back("photos")
        assert photo.read_bytes() == content
        await cluster.back_up("photos")
        assert pod.is_running
