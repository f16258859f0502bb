"""The sandbox of restic, and the freezer, with real namespaces and cgroups."""

import asyncio
import fcntl
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest
from kairos_volumes import pods
from kairos_volumes.backup.freeze import Freeze, Limit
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


def test_a_dry_run_cannot_change_the_volume(tmp_path):
    for name in ("work", "volume"):
        (tmp_path / name).mkdir()
    command = sys.executable, sandbox.__file__, shutil.which("touch"), tmp_path / "work", tmp_path / "volume"
    assert (
        "Read-only"
        in subprocess.run([*command, "/data/a", "--", "--dry-run"], capture_output=True, text=True, check=False).stderr
    )
    subprocess.run([*command, "/data/b"], check=True)
    assert os.listdir(tmp_path / "volume") == ["b"]


class Pod:
    """A process in a pod's cgroup that mounts `volume`."""

    def __init__(self, group, volume):
        self.group, self.volume, self.turn = group, volume, asyncio.Lock()

    @property
    def is_frozen(self):
        if (self.group / "freezer.state").exists():
            return (self.group / "freezer.state").read_text() != "THAWED\n"
        return (self.group / "cgroup.freeze").read_text() == "1\n"

    async def until_thawed(self):
        while self.is_frozen:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    @asynccontextmanager
    async def freeze(self, name="work", limit=600):
        (self.volume.parent / name).mkdir()
        freeze = Freeze(
            [self.volume.parent / name, self.volume], self.volume.parent / name, Limit(limit, "X"), self.turn
        )
        yield freeze
        await freeze.end()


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


async def test_two_freezes_of_one_pod_take_turns(pod):
    async with pod.freeze("second") as second:
        async with pod.freeze("first") as first:
            await first.begin()
            waiting = asyncio.create_task(second.begin())
            assert not (await asyncio.wait([waiting], timeout=1))[0]
            assert (pod.is_frozen, await first.check()) == (True, "")
        await waiting
        assert (pod.is_frozen, await second.check()) == (True, "")
    assert not pod.is_frozen


async def test_a_lock_on_the_cgroup_does_not_delay_the_freeze(pod):
    handle = os.open(pod.group, os.O_RDONLY)  # any user may do this
    fcntl.flock(handle, fcntl.LOCK_EX)
    async with pod.freeze() as freeze:
        await freeze.begin()
        assert (pod.is_frozen, await freeze.check()) == (True, "")
    os.close(handle)


async def test_the_limit_thaws_the_pod_and_marks_the_backup(pod):
    async with pod.freeze(limit=0.2) as freeze:
        await freeze.begin()
        await pod.until_thawed()
        assert "takes longer than X (0.2 s)" in await freeze.check()


async def test_a_killed_freezer_leaves_no_pod_frozen(pod):
    async with pod.freeze() as freeze:
        await freeze.begin()
        [freezer] = [each for each in psutil.Process().children() if str(pod.group) in each.cmdline()]
        freezer.kill()
        await pod.until_thawed()
        assert await freeze.check() == "its pods could not be frozen"
