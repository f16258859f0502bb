"""A machine reports the nearly full disks of its volumes."""

import asyncio
import os
from pathlib import Path

from kairos_volumes.backup import space
from kairos_volumes.parts import Parts
from kairos_volumes.settings import VolumeSettings
from kairos_volumes.volume import Volume

from kairos_core.interfaces.supervision import Supervisor
from kairos_testing.jobs import FakeJobHost


async def test_a_full_disk_with_only_volumes_is_reported_until_they_are_gone(tmp_path, monkeypatch):
    async def until_subjects(expected):
        async with asyncio.timeout(60):
            while [each.subject for each in parts.findings.values()] != expected:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    monkeypatch.setattr(space, "INTERVAL", 0.01)
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 1000, 1, 1, 0, 0, 0, 0, 255)))
    parts = Parts(Supervisor("volumes", FakeJobHost(tmp_path), None), VolumeSettings())
    # The node itself checks the disk of the first volume. /proc stands for another disk.
    paths = (tmp_path, Path("/proc/sys"), Path("/proc/self"), tmp_path / "missing")
    volumes = {path.name: Volume(claim="a/b", uid=path.name, name="b", path=str(path)) for path in paths}
    task = asyncio.create_task(space.watch_space(parts, volumes))
    await until_subjects([f"{parts.name_of(parts.me)} /proc"])
    volumes.clear()
    await until_subjects([])
    task.cancel()
