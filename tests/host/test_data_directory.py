"""The content of a directory is set aside and put back, while its mounts and links stay."""

import itertools
import os
import subprocess
from pathlib import Path

import pytest

from kairos_sdk.engine.teardown import delete_data
from kairos_sdk.host.data_directory import DataDirectory, move_content

OWN = ("db", "db/etcd", "tls")
FILES = ("token", "db/state.db", "db/etcd/member/db", "tls/ca.key")
LAYOUTS = [(), ("",), ("db",), ("db/etcd",), ("tls",), ("", "db", "db/etcd")]

layouts = pytest.mark.parametrize("names", LAYOUTS, ids=lambda names: "+".join(f"server/{each}" for each in names))


class PowerCut(BaseException):
    pass


@pytest.fixture(params=["link", pytest.param("mount", marks=pytest.mark.system)])
def attach(request, tmp_path):
    """A function that puts a directory on a disk of its own, and returns that disk."""
    points = []
    numbers = itertools.count()

    def attach(path):
        disk = tmp_path / f"disk-{next(numbers)}"
        disk.mkdir()
        path.parent.mkdir(parents=True, exist_ok=True)
        if request.param == "link":
            path.symlink_to(disk)
        else:
            path.mkdir()
            subprocess.run(["mount", "--bind", disk, path], check=True)
            points.append(path)
        return disk

    yield attach
    for point in reversed(points):
        subprocess.run(["umount", point], check=True)


def write(server, text):
    for name in FILES:
        (server / name).parent.mkdir(parents=True, exist_ok=True)
        (server / name).write_text(f"{text} {name}")


def contents(*directories):
    found = (Path(parent, name) for top in directories for parent, _, names in os.walk(top) for name in names)
    return sorted(path.read_text() for path in found if path.exists())


def version(text):
    return sorted(f"{text} {name}" for name in FILES)


def present(server):
    return sorted((server / name).read_text() for name in FILES if (server / name).exists())


def replace(server):
    directory = DataDirectory(server, OWN)
    directory.begin_replacement()
    assert present(server) == []
    write(server, "new")
    return directory.end_replacement()


def is_cut(monkeypatch, step, work):
    """Run a function until its `step`th change of a directory, and return False if it has fewer."""
    steps = itertools.count(1)

    def interrupted(function):
        def call(*arguments, **options):
            if next(steps) == step:
                raise PowerCut
            return function(*arguments, **options)

        return call

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: None)
        for name in ("rename", "mkdir", "rmdir", "symlink_to"):
            patch.setattr(Path, name, interrupted(getattr(Path, name)))
        try:
            work()
        except PowerCut:
            return True
    return False


@layouts
def test_the_old_and_the_new_data_are_on_the_same_disks(tmp_path, attach, names):
    server = tmp_path / "k3s/server"
    disks = {name: attach(server / name) for name in names}
    write(server, "old")
    before = {name: contents(disk) for name, disk in disks.items()}
    kept = replace(server)
    assert (present(server), contents(*kept)) == (version("new"), version("old"))
    assert kept == sorted(server.parent.glob("server.previous.until-*"))
    for name, disk in disks.items():
        assert (server / name).samefile(disk)
        assert contents(disk) == sorted([*before[name], *(text.replace("old", "new") for text in before[name])])


@layouts
async def test_retired_data_is_found_beside_the_directory_and_deleted_from_there(tmp_path, attach, names):
    server = tmp_path / "k3s/server"
    disks = {name: attach(server / name) for name in names}
    write(server, "old")
    kept = DataDirectory(server, OWN).retire()
    assert (present(server), contents(*kept)) == ([], version("old"))
    assert all((server / name).samefile(disk) for name, disk in disks.items())
    assert DataDirectory(server, OWN).retire() == []
    await delete_data(server.parent.glob("server.until-*"))
    assert contents(tmp_path) == []


@layouts
def test_an_interrupted_replacement_leaves_the_old_data_or_all_of_the_new(tmp_path, attach, monkeypatch, names):
    for step in itertools.count(1):
        server = tmp_path / f"{step}/server"
        disks = {name: attach(server / name) for name in names}
        write(server, "old")
        directory = DataDirectory(server, OWN)
        was_cut = is_cut(monkeypatch, step, lambda: replace(server))  # noqa: B023
        for again in itertools.count(1):
            if not is_cut(monkeypatch, again, directory.undo_replacement):
                break
        assert not directory.is_being_replaced
        assert all((server / name).samefile(disk) for name, disk in disks.items())
        found = present(server)
        assert found in ((version("old"), version("new")) if was_cut else (version("new"),))
        directory.retire()
        assert contents(*server.parent.glob("server*.until-*")) == sorted({*version("old"), *found})
        if not was_cut:
            break


def test_other_disks_and_the_kept_directories_stay_with_their_files(tmp_path, attach):
    server = tmp_path / "k3s/server"
    nas = attach(server / "db/snapshots")
    write(server, "old")
    (server / "static").mkdir()
    for directory in (nas, server / "static"):
        (directory / "file").write_text("the user's")
    directory = DataDirectory(server, OWN, [server / "static"])
    directory.begin_replacement()
    directory.clear()
    assert directory.previous(server / "db/state.db").read_text() == "old db/state.db"
    assert contents(*directory.end_replacement()) == version("old")
    assert [(server / name / "file").read_text() for name in ("db/snapshots", "static")] == ["the user's"] * 2


def test_nothing_moves_if_the_target_of_a_link_is_missing(tmp_path):
    server = tmp_path / "server"
    server.mkdir()
    (server / "db").symlink_to(tmp_path / "unplugged")
    (server / "token").write_text("old")
    with pytest.raises(OSError, match="the target of this link is missing"):
        DataDirectory(server, OWN).begin_replacement()
    assert [each.name for each in tmp_path.iterdir()] == ["server"]
    assert (server / "token").read_text() == "old"


def test_content_moves_into_the_disks_of_its_target(tmp_path, attach):
    disk = attach(tmp_path / "server/db/etcd")
    write(tmp_path / "new", "new")
    move_content(tmp_path / "new", tmp_path / "server")
    assert (present(tmp_path / "server"), contents(disk)) == (version("new"), ["new db/etcd/member/db"])
    assert not (tmp_path / "new").exists()
