"""The replacement of a volume's directory, with a power cut at each step."""

import itertools
import os
from pathlib import Path, PurePosixPath

import pytest
from kairos_volumes.pods import Mount
from kairos_volumes.restore import directories
from kairos_volumes.restore.directories import Replacement

OLD, NEW = {"both": "old", "gone": "old", "sub/file": "old"}, {"both": "new", "added": "new", "sub/other": "new"}


class PowerCut(BaseException):
    pass


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def read(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture(params=[False, True], ids=["directory", "mount point"])
def staged(request, tmp_path, monkeypatch):
    """Return a function that creates a volume, and stages a restore of it."""
    mounts, numbers = [], itertools.count()
    monkeypatch.setattr(directories, "mounts_of", lambda pid: mounts)

    def stage():
        volume = tmp_path.resolve() / str(next(numbers)) / "volume"
        write(volume, OLD)
        if request.param:
            mounts.append(Mount("0:1", PurePosixPath("/"), PurePosixPath(volume), True))
        place = Replacement(str(volume), "order")
        place.prepare()
        write(place.staging / "data", NEW)
        (place.staging / "data").chmod(0o750)
        return place

    return stage


def swap_until(step, place, monkeypatch):
    """Cut the power before a number of renames and deletions have happened. Return False if there are fewer."""
    steps = itertools.count()

    def counted(function):
        def call(*arguments, **options):
            if next(steps) == step:
                raise PowerCut
            return function(*arguments, **options)

        return call

    with monkeypatch.context() as patch:
        for name in ("rename", "rmdir", "chown"):
            patch.setattr(os, name, counted(getattr(os, name)))
        try:
            place.swap()
        except PowerCut:
            return True
    return False


def check_swapped(place):
    assert read(place.replaced) == OLD
    assert {name: text for name, text in read(place.volume).items() if place.replaced.name not in name} == NEW
    assert place.volume.stat().st_mode & 0o777 == 0o750
    assert not place.staging.exists()


def test_a_swap_continues_after_a_power_cut_at_each_step(staged, monkeypatch):
    for step in itertools.count():
        place = staged()
        is_cut = swap_until(step, place, monkeypatch)
        place.volume.mkdir(exist_ok=True)  # as the kubelet does for a hostPath with DirectoryOrCreate
        Replacement(str(place.volume), "order").swap()
        check_swapped(place)
        if not is_cut:
            break
    assert step >= 4


def test_a_discarded_restore_leaves_only_the_volume(staged):
    place = staged()
    assert place.is_ready()
    place.discard()
    assert not place.is_ready()
    assert read(place.volume.parent) == {f"volume/{name}": text for name, text in OLD.items()}


def test_a_restore_on_a_new_node_creates_the_parents_and_replaces_nothing(tmp_path):
    place = Replacement(str(tmp_path / "new/volume"), "order")
    place.prepare()
    write(place.staging / "data", NEW)
    place.sync()
    place.swap()
    assert (os.listdir(tmp_path / "new"), read(place.volume)) == (["volume"], NEW)


@pytest.mark.parametrize("name", ["staging", "replaced", "data", "arriving"])
def test_a_link_in_place_of_one_of_the_directories_stops_the_swap(staged, tmp_path, name):
    place = staged()
    path: Path = getattr(place, name, place.staging / name)
    if path.exists():
        path.rename(tmp_path / "outside")
    path.symlink_to(tmp_path / "outside")
    assert not place.is_ready()
