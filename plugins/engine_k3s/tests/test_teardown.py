"""Tests of cleaning up after k3s. Plain files, a mount and shell processes simulate its containers."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from kairos_engine_k3s.teardown import tear_down

DATA = "var/lib/rancher/k3s"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name in (f"{DATA}/agent/a", f"{DATA}/server/db", f"{DATA}/storage/volume", "var/lib/kubelet/pods/p"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").write_text("content")
    return tmp_path


async def test_teardown_keeps_pod_volumes_and_the_files_of_another_kubelet(root: Path) -> None:
    await tear_down(root, f"/{DATA}")
    assert sorted(path.name for path in (root / DATA).iterdir()) == ["storage"]
    assert (root / "var/lib/kubelet/pods/p/file").exists()


async def test_the_cache_of_imports_goes_even_from_a_disk_that_is_kept(root: Path) -> None:
    (root / "nas").mkdir()
    for name in (".cache.json", "mine.tar"):
        (root / "nas" / name).write_text("content")
    (root / DATA / "agent/images").symlink_to(root / "nas")
    await tear_down(root, f"/{DATA}")
    assert [path.name for path in (root / "nas").iterdir()] == ["mine.tar"]


async def test_only_the_users_archives_of_images_stay(root: Path) -> None:
    agent = root / DATA / "agent"
    (agent / "images").mkdir()
    ours = ("kairos-image-shop.tar", "kairos-upgrade-v1-images.tar.zst", ".kairos-image-a.tar.new", ".cache.json")
    for name in ("client-kubelet.key", ".hidden", *(f"images/{each}" for each in (*ours, "mine.tar"))):
        (agent / name).write_text("content")
    await tear_down(root, f"/{DATA}")
    assert sorted(agent.rglob("*")) == [agent / "images", agent / "images/mine.tar"]
    (agent / "images/mine.tar").unlink()
    await tear_down(root, f"/{DATA}")
    assert not agent.exists()


async def test_teardown_is_idempotent(root: Path) -> None:
    await tear_down(root, f"/{DATA}")
    await tear_down(root, f"/{DATA}")
    await tear_down(root, "/nowhere/at/all")


async def test_a_pod_cannot_nest_directories_too_deeply_to_be_deleted(root: Path) -> None:
    (root / DATA / "data/0123").mkdir(parents=True)
    making = await asyncio.create_subprocess_exec("mkdir", "-p", "d/" * 1500, cwd=root / "var/lib/kubelet/pods/p")
    assert await making.wait() == 0
    await tear_down(root, f"/{DATA}")
    assert not (root / "var/lib/kubelet").exists()


async def test_the_kubelet_directory_is_deleted_if_k3s_ran_the_kubelet(root: Path) -> None:
    (root / DATA / "data/0123").mkdir(parents=True)
    await tear_down(root, f"/{DATA}")
    assert not (root / "var/lib/kubelet").exists()
    assert not (root / DATA / "data").exists()


@pytest.fixture
def shim(root: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A fake containerd shim with a fake container. Both are shell processes."""
    program = root / DATA / "data/0123/bin/containerd-shim-runc-v2"
    program.parent.mkdir(parents=True)
    shutil.copy("/bin/sh", program)
    process = subprocess.Popen(
        [str(program), "-c", "sleep 60 & echo $!; wait"], stdout=subprocess.PIPE, start_new_session=True
    )
    yield process
    process.kill()
    process.communicate()


@pytest.mark.system
@pytest.mark.parametrize("data_directory", [f"/{DATA}", "/ssd"])
async def test_containers_that_k3s_left_running_are_killed(
    root: Path, shim: subprocess.Popen[bytes], data_directory: str
) -> None:
    assert shim.stdout
    container = int(shim.stdout.readline())
    (root / "ssd/agent").mkdir(parents=True)
    await tear_down(root, data_directory)
    assert await asyncio.to_thread(shim.wait, 5) == -9
    async with asyncio.timeout(5):
        while _runs(container):  # noqa: ASYNC110 - not our child: it has no event
            await asyncio.sleep(0.01)


@pytest.mark.system
async def test_containers_are_killed_if_the_data_directory_is_a_link(root: Path, shim: subprocess.Popen[bytes]) -> None:
    (root / "link").symlink_to(root / DATA)
    shutil.rmtree(root / DATA / "agent")
    await tear_down(root, "/link")
    assert await asyncio.to_thread(shim.wait, 5) == -9


async def test_programs_that_k3s_has_unpacked_outside_its_own_data_directory_are_deleted(root: Path) -> None:
    (root / DATA).rename(root / "ssd")
    (root / DATA / "data" / ("0" * 64)).mkdir(parents=True)
    await tear_down(root, "/ssd")
    assert not (root / "var/lib/kubelet").exists()
    assert not (root / DATA).exists()


async def test_an_installation_in_the_default_directory_stays_if_this_k3s_never_ran(root: Path) -> None:
    (root / DATA / "data" / ("0" * 64)).mkdir(parents=True)
    before = sorted(root.rglob("*"))
    await tear_down(root, "/ssd")
    assert sorted(root.rglob("*")) == before


def _runs(pid: int) -> bool:
    """Return True if a process is running and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.fixture
def mount(root: Path) -> Iterator[Path]:
    point = root / "var/lib/kubelet/pods/p/volume"
    point.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "none", str(point)], check=True)
    yield point
    subprocess.run(["umount", str(point)], check=False, stderr=subprocess.DEVNULL)


@pytest.mark.system
async def test_teardown_unmounts_pod_mounts_before_deleting_directories(root: Path, mount: Path) -> None:
    (root / DATA / "data").mkdir()
    await tear_down(root, f"/{DATA}")
    assert not mount.parent.exists()


@pytest.mark.system
async def test_teardown_keeps_a_disk_mounted_in_the_data_directory(root: Path) -> None:
    disk = root / DATA / "server/db"
    subprocess.run(["mount", "-t", "tmpfs", "none", str(disk)], check=True)
    try:
        (disk / "old").write_text("x")
        await tear_down(root, f"/{DATA}")
        assert disk.is_mount()
        assert not list(disk.iterdir())
    finally:
        subprocess.run(["umount", str(disk)], check=True)


async def test_removal_deletes_the_old_server_directories_that_contain_the_clusters_keys(tmp_path: Path) -> None:
    ours = ("server.until-20260101-000000", "server.previous", "server.previous.until-1", "server.before-etcd")
    for name in (*ours, "server.saved-by-hand", "storage"):
        (tmp_path / "k3s" / name).mkdir(parents=True)
        (tmp_path / "k3s" / name / "token").touch()
    await tear_down(tmp_path, "/k3s")
    assert sorted(path.name for path in (tmp_path / "k3s").iterdir()) == ["server.saved-by-hand", "storage"]
