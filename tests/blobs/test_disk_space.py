"""When a disk counts as nearly full, and when it stops."""

import os
import subprocess
from dataclasses import replace

import pytest

from kairos_sdk.blobs.disk_space import DiskCheck, DiskSpace, measure_disks
from kairos_testing.engines import FakeEngine

GB = 10**9


def disk(free, size=100, *, inodes=1000, free_inodes=900):
    space = {"size": size * GB, "used": (size - free) * GB, "free": free * GB}
    return DiskSpace(mount_point="/data", device=1, inodes=inodes, free_inodes=free_inodes, **space)


def codes(check, *disks):
    return [" ".join(finding.code for finding in check.examine("node-1", [each])) for each in disks]


def test_a_disk_at_the_limit_is_one_problem():
    full = "disk-nearly-full"
    assert codes(DiskCheck(), *map(disk, (11, 9, 11, 9, 13, 11))) == ["", full, full, full, "", ""]


def test_inodes_are_a_problem_of_their_own():
    few = "disk-few-inodes"
    assert codes(DiskCheck(), *(disk(50, free_inodes=each) for each in (110, 90, 110, 120))) == ["", few, few, ""]


def test_a_file_system_without_a_limit_of_inodes_has_enough():
    assert codes(DiskCheck(), disk(50, inodes=0, free_inodes=0)) == [""]


def test_a_large_disk_needs_less_than_a_tenth():
    assert codes(DiskCheck(), disk(60, 4000), disk(40, 4000)) == ["", "disk-nearly-full"]


def test_a_disk_is_nearly_full_before_the_kubelet_evicts_pods():
    engine = FakeEngine()
    engine.kubelet_settings = lambda: ({"evictionHard": {"nodefs.available": "20%"}}, [])
    assert codes(DiskCheck(engine), disk(22), disk(20)) == ["", "disk-nearly-full"]


def test_the_advice_names_the_space_that_ends_the_problem():
    [finding] = DiskCheck().examine("node-1", [disk(5)])
    assert finding.subject == "node-1 /data"
    assert finding.message == "the disk /data of node-1 is nearly full: 5.0 GB of 100.0 GB are free"
    assert "more than 12.0 GB are free" in finding.remedy


def test_the_advice_for_the_disk_of_kubernetes_begins_with_the_unused_images(tmp_path):
    engine = FakeEngine()
    engine.data_directories = lambda: [tmp_path]
    engine.image_cleanup = lambda: "sudo prune"
    of_kubernetes = replace(disk(5), mount_point="/", device=tmp_path.stat().st_dev)
    found = DiskCheck(engine).examine("node-1", [of_kubernetes, replace(disk(5), device=-1)])
    assert [[command.split()[1] for command in each.commands] for each in found] == [["prune", "du"], ["du"]]


@pytest.mark.parametrize("problem", [disk(1), disk(50, free_inodes=1)], ids=["bytes", "inodes"])
def test_the_advised_command_finds_the_culprit(tmp_path, problem):
    for name in ("small/1", "large/1", "large/2", "large/3"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(bytes(100_000))
    [finding] = DiskCheck().examine("node-1", [problem])
    command = finding.commands[0].removeprefix("sudo ").replace("/data", str(tmp_path))
    lines = subprocess.run(["/bin/sh", "-c", command], capture_output=True, text=True, check=True).stdout.splitlines()
    assert lines[-2].endswith("/large")


def test_each_file_system_is_measured_once(tmp_path):
    (tmp_path / "a").mkdir()
    [found] = measure_disks([tmp_path / "missing", tmp_path / "a", tmp_path])
    assert os.path.ismount(found.mount_point)
    assert tmp_path.resolve().is_relative_to(found.mount_point)
    assert 0 < found.free <= found.size
