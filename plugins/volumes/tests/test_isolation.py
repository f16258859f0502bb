"""The sandbox of restic, and the freezer, with real namespaces and cgroups."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kairos_volumes import pods
from kairos_volumes.backup.freeze import Freeze
from kairos_volumes.restic import sandbox

from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]

HYBRID = Path("/sys/fs/cgroup/freezer").exists()
VERSIONS = {"v1": "/sys/fs/cgroup/freezer", "v2": "/sys/fs/cgroup/unified"} if HYBRID else {"v2": "/sys/fs/cgroup"}


def test_no_link_leads_out_of_the_sandbox(tmp_path):
    for name in ("work", "volume", "outside"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_text(name)
    (tmp_path / "volume/absolute").symlink_to(tmp_path / "outside")
    (tmp_path / "volume/relative").symlink_to("../outside")

    def read(volume, name):
        command = sys.executable, sandbox.__file__, shutil.which("cat"), tmp_path / "work", tmp_path / volume
        return subprocess.run([*command, f"/data/{name}"], capture_output=True, text=True, check=False).stdout

    assert read("volume", "file") == "volume"
    assert read("volume", "absolute/file") == read("volume", "relative/file") == ""
    assert read("volume/absolute", "file") == "", "a pod has replaced the directory of a restore"


class Pod:
    """A process in a pod's cgroup that mounts `volume`."""

    def __init__(self, group, volume):
        self.group, self.volume = group, volume

    @property
    def is_frozen(self):
        if (self.group / "freezer.state").exists():
            return (self.group / "freezer.state").read_text() != "THAWED\n"
        return (self.group / "cgroup.freeze").read_text() == "1\n"

    async def until_thawed(self):
        while self.is_frozen:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    def freeze(self, name="work", limit=600):
        (self.volume.parent / name).mkdir()
        return Freeze(self.volume, self.volume.parent / name, limit)


@pytest.fixture(params=VERSIONS)
async def pod(request, tmp_path, monkeypatch):
    top, volume = VERSIONS[request.param], tmp_path / "volume"
    group = f"{top}/kubepods/pod{'0' * 32}"
    volume.mkdir()
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        monkeypatch.setattr(pods, "CGROUPS", machine.path(top.removesuffix("/freezer")))
        script = f"mkdir -p {group}; echo 0 >{group}/cgroup.procs; mount --bind {volume} /opt; exec sleep 600"
        await machine.start("unshare", "--mount", "sh", "-ec", script)
        while not pods.writers(volume):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        yield Pod(machine.path(group), volume)


async def begin(freeze):
    await freeze.follow("GET", "index/")


async def end(freeze):
    await freeze.follow("POST", "snapshots/name")
    return freeze.live


async def test_two_volumes_of_one_pod_take_turns(pod):
    async with pod.freeze("second") as second:
        async with pod.freeze("first") as first:
            await begin(first)
            waiting = asyncio.create_task(begin(second))
            assert not (await asyncio.wait([waiting], timeout=1))[0]
            assert (pod.is_frozen, await end(first)) == (True, "")
            await waiting
        assert (pod.is_frozen, await end(second), pod.is_frozen) == (True, "", False)


async def test_the_limit_thaws_the_pod_and_marks_the_backup(pod):
    async with pod.freeze(limit=0.2) as freeze:
        await begin(freeze)
        await pod.until_thawed()
        assert "longer than p2p.volumes.freeze_limit" in await end(freeze)


async def test_a_killed_freezer_leaves_no_pod_frozen(pod):
    async with pod.freeze() as freeze:
        await begin(freeze)
        os.kill(freeze._process.pid, signal.SIGKILL)
        await pod.until_thawed()
        assert await end(freeze) == "its pods could not be frozen"


async def test_a_failed_backup_thaws_the_pod(pod):
    async with pod.freeze() as freeze:
        await begin(freeze)
        assert pod.is_frozen
    assert not pod.is_frozen
