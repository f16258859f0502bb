"""Deletes real directory trees."""

import os
import resource
import subprocess
import sys

import pytest

from kairos_core.system import trees
from kairos_sdk.host.trees import delete_tree


def test_a_tree_may_be_deeper_than_a_path_and_than_the_limit_of_open_files(tmp_path):
    handle = os.open(tmp_path, os.O_RDONLY)
    for _ in range(3000):
        os.mkdir("deep", dir_fd=handle)
        below = os.open("deep", os.O_RDONLY, dir_fd=handle)
        os.close(handle)
        handle = below
        os.mkfifo("pipe", dir_fd=handle)
    os.close(handle)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, limits[1]))
    try:
        delete_tree(tmp_path / "deep")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert os.listdir(tmp_path) == []


def test_links_are_deleted_and_not_followed(tmp_path):
    for name in ("outside", "tree/a", "tree/b/c"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").touch()
    for name in ("link", "tree/b/link"):
        (tmp_path / name).symlink_to(tmp_path / "outside")
    for name in ("link", "tree", "missing", "missing/below"):
        delete_tree(tmp_path / name)
    assert sorted(tmp_path.rglob("*")) == [tmp_path / "outside", tmp_path / "outside/file"]


def test_a_directory_that_is_moved_away_does_not_lead_out_of_the_tree(tmp_path, monkeypatch):
    for name in ("outside", "tree/moved"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").touch()
    remove = trees._remove

    def move_first(directory, name):
        if name == "file":
            (tmp_path / "tree/moved").rename(tmp_path / "outside/moved")
        return remove(directory, name)

    monkeypatch.setattr(trees, "_remove", move_first)
    with pytest.raises(OSError, match="has moved"):
        delete_tree(tmp_path / "tree")
    assert sorted(os.listdir(tmp_path / "outside")) == ["file", "moved"]


@pytest.mark.system
@pytest.mark.parametrize("point", ["tree", "tree/below"])
def test_a_bind_mount_of_the_same_disk_is_not_entered(tmp_path, point):
    for name in ("outside", "tree/below"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "outside/file").touch()
    code = "import pathlib, kairos_sdk.host.trees as trees; trees.delete_tree(pathlib.Path('tree'))"
    script = f'mount --bind outside {point} && exec "$0" -c "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, sys.executable, code]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "Device or resource busy" in done.stderr
    assert (tmp_path / "outside/file").exists()


def test_a_path_that_leads_up_is_refused(tmp_path):
    (tmp_path / "tree/below").mkdir(parents=True)
    with pytest.raises(OSError, match="does not end with a name"):
        delete_tree(tmp_path / "tree/below/..")
    assert (tmp_path / "tree/below").exists()
