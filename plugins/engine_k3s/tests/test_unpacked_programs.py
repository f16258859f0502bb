"""The programs of earlier releases are deleted, unless k3s or a container may still need them."""

import fcntl
import hashlib
import shutil
import subprocess

import pytest
from kairos_engine_k3s import unpacked_programs
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME
from kairos_engine_k3s.unpacked_programs import UnpackedPrograms, prune

from kairos_core import EngineState, Role
from kairos_sdk.service.installed_files import Disk
from kairos_testing.machines import reached


def unpack(data, count):
    """Unpack releases as k3s does, and return their directories. Their names are unique to this test."""
    releases = [data / hashlib.sha256(f"{data} {number}".encode()).hexdigest() for number in range(count)]
    for release in releases:
        (release / "bin").mkdir(parents=True)
        (release / "bin/k3s").touch()
        if (data / "current").is_symlink():
            (data / "current").rename(data / "previous")
        (data / "current").symlink_to(release)
    return releases


def remaining(data):
    return {each for each in data.iterdir() if len(each.name) >= 64}


@pytest.mark.parametrize("is_link", [False, True])
def test_only_the_current_and_the_previous_release_stay(tmp_path, is_link):
    data = tmp_path / "data"
    if is_link:
        (tmp_path / "disk").mkdir()
        data.symlink_to("disk")
    releases = unpack(data, 4)
    (data / "cni").mkdir()
    prune(data)
    assert remaining(data) == set(releases[2:])
    assert (data / "cni").is_dir()


def test_a_release_stays_while_a_program_of_it_runs(tmp_path):
    releases = unpack(tmp_path, 4)
    shim = shutil.copy("/bin/sh", releases[0] / "bin/shim")
    with subprocess.Popen(["sh"], executable=shim, stdin=subprocess.PIPE):
        prune(tmp_path)
        assert remaining(tmp_path) == {releases[0], *releases[2:]}
    prune(tmp_path)
    assert remaining(tmp_path) == set(releases[2:])


def test_nothing_is_deleted_while_k3s_unpacks_or_has_no_current_release(tmp_path):
    releases = unpack(tmp_path, 3)
    with (tmp_path / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        prune(tmp_path)
    (tmp_path / "current").unlink()
    prune(tmp_path)
    assert remaining(tmp_path) == set(releases)


def test_an_interrupted_deletion_leaves_nothing_that_k3s_would_take_for_a_release(tmp_path, monkeypatch):
    releases = unpack(tmp_path, 3)
    with monkeypatch.context() as patch:
        patch.setattr(unpacked_programs, "delete_tree", lambda directory: directory.rmdir())
        prune(tmp_path)
    assert remaining(tmp_path) == {tmp_path / f"{releases[0].name}-tmp", *releases[1:]}
    prune(tmp_path)
    assert remaining(tmp_path) == set(releases[1:])


async def test_both_data_directories_are_pruned_once_k3s_is_ready(tmp_path):
    disk = Disk(HOME, tmp_path)
    directories = [disk.path(f"{each}/data") for each in ("/srv/k3s", DATA_DIRECTORY)]
    for data in directories:
        unpack(data, 3)
    programs = UnpackedPrograms(disk)
    await programs.prune_if_due("/srv/k3s", is_ready=False)
    assert [len(remaining(data)) for data in directories] == [3, 3]
    await programs.prune_if_due("/srv/k3s", is_ready=True)
    assert [len(remaining(data)) for data in directories] == [2, 2]


async def test_the_engine_prunes(machine):
    home = machine("home")
    releases = unpack(home.root / DATA_DIRECTORY.lstrip("/") / "data", 3)
    engine = home.engine()
    await engine.apply(home.plan(Role.MASTER))
    await reached(engine, EngineState.READY)
    assert not releases[0].exists()
