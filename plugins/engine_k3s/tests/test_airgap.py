from __future__ import annotations

import hashlib
import threading
from pathlib import Path

import pytest
from kairos_engine_k3s.airgap import copy_images, copy_verified, images_in, program_in
from kairos_engine_k3s.launch import HOME
from kairos_engine_k3s.release import assets_of

from kairos_core import EngineError
from kairos_sdk.engine.release_directory import BROUGHT_RELEASE
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.service.installed_files import Disk

ASSETS = assets_of("x86_64")
DATA = "/var/lib/rancher/k3s"
IMAGES = "k3s-airgap-images-amd64.tar"


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """A directory with the files of a release."""
    directory = tmp_path / "release"
    directory.mkdir()
    (directory / "k3s").write_bytes(b"a program")
    return directory


@pytest.fixture
def draft(tmp_path: Path) -> Path:
    return tmp_path / "root/usr/local/bin/.k3s.new"


def copy(file: Path, draft: Path) -> None:
    copy_verified(file, draft, ASSETS, threading.Event())


def install(archive: Path, disk: Disk, data: str = DATA) -> None:
    copy_images(archive, data, disk, ASSETS, threading.Event())


def add_sum(release: Path, name: str, digest: str) -> None:
    with (release / "sha256sum-amd64.txt").open("a") as sums:
        sums.write(f"{digest}  {name}\n")


def archived(release: Path, name: str, content: bytes) -> Path:
    (release / name).write_bytes(content)
    return release / name


def test_the_k3s_binary_is_found_with_or_without_an_architecture_suffix(release: Path) -> None:
    assert program_in(release, assets_of("aarch64")) == release / "k3s"
    (release / "k3s-arm64").write_bytes(b"")
    assert program_in(release, assets_of("aarch64")) == release / "k3s-arm64"


def test_the_install_source_may_be_a_single_file(release: Path) -> None:
    assert program_in(release / "k3s", ASSETS) == release / "k3s"
    assert images_in(release / "k3s", ASSETS) is None


def test_the_install_directory_may_contain_only_images(release: Path) -> None:
    (release / "k3s").unlink()
    for name in (IMAGES, f"{IMAGES}.zst"):
        archived(release, name, b"")
    assert program_in(release, ASSETS) is None
    assert images_in(release, ASSETS) == release / f"{IMAGES}.zst"


def test_a_file_with_the_right_checksum_is_copied_with_mode_0600(release: Path, draft: Path) -> None:
    add_sum(release, IMAGES, "1" * 64)
    add_sum(release, "k3s", hashlib.sha256(b"a program").hexdigest())
    copy(release / "k3s", draft)
    assert (draft.read_bytes(), draft.stat().st_mode & 0o777) == (b"a program", 0o600)


def test_only_the_files_that_deploy_has_brought_are_linked_and_they_are_verified_too(
    release: Path, draft: Path
) -> None:
    copy(release / "k3s", draft)
    assert not draft.samefile(release / "k3s")
    brought = Path(f"{release.parent}{BROUGHT_RELEASE}")
    brought.parent.mkdir(parents=True)
    release.rename(brought)
    copy(brought / "k3s", draft)
    assert draft.samefile(brought / "k3s")
    add_sum(brought, "k3s", "1" * 64)
    with pytest.raises(InvalidReleaseError, match="is damaged"):
        copy(brought / "k3s", draft)
    assert (draft.exists(), (brought / "k3s").read_bytes()) == (False, b"a program")


def test_a_file_without_a_checksum_is_copied_unverified(release: Path, draft: Path) -> None:
    add_sum(release, IMAGES, "1" * 64)
    copy(release / "k3s", draft)
    assert draft.exists()


def test_a_copy_with_a_wrong_checksum_is_deleted(release: Path, draft: Path) -> None:
    add_sum(release, "k3s", "0" * 64)
    with pytest.raises(InvalidReleaseError, match=r"k3s is damaged: .*sha256sum-amd64\.txt says 000"):
        copy(release / "k3s", draft)
    assert not draft.exists()


def test_the_error_for_a_missing_install_source_names_the_setting(tmp_path: Path, draft: Path) -> None:
    with pytest.raises(EngineError, match=r"No such file.*Set k3s\.install\.source"):
        copy(tmp_path / "nothing", draft)
    assert not draft.exists()


def test_stopping_the_agent_deletes_an_unfinished_copy(release: Path, draft: Path) -> None:
    stopped = threading.Event()
    stopped.set()
    with pytest.raises(EngineError, match="was cancelled"):
        copy_verified(release / "k3s", draft, ASSETS, stopped)
    assert not draft.exists()


def test_images_are_copied_to_the_k3s_import_directory(release: Path, tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path / "root")
    disk.remember(running="a digest")
    install(archived(release, IMAGES, b"images"), disk)
    target = f"{DATA}/agent/images/{IMAGES}"
    assert disk.path(target).read_bytes() == b"images"
    assert (disk.state().images, disk.state().running) == (target, "")
    assert [path.name for path in disk.path(target).parent.iterdir()] == [IMAGES]


def test_unchanged_images_are_not_copied_again(release: Path, tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path / "root")
    archive = archived(release, IMAGES, b"images")
    install(archive, disk)
    before = disk.path(disk.state().images).stat().st_ino
    disk.remember(running="a digest")
    install(archive, disk)
    assert disk.path(disk.state().images).stat().st_ino == before
    assert disk.state().running == "a digest"


def test_images_of_another_release_replace_the_previous_archive(release: Path, tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path / "root")
    install(archived(release, IMAGES, b"images"), disk)
    install(archived(release, IMAGES, b"images of the next release"), disk)
    assert disk.path(disk.state().images).read_bytes() == b"images of the next release"
    install(archived(release, f"{IMAGES}.zst", b"smaller"), disk)
    assert [path.name for path in disk.path(disk.state().images).parent.iterdir()] == [f"{IMAGES}.zst"]


def test_an_image_archive_from_the_administrator_is_not_overwritten(release: Path, tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path / "root")
    theirs = disk.path(f"{DATA}/agent/images/{IMAGES}")
    theirs.parent.mkdir(parents=True)
    theirs.write_bytes(b"the operator's")
    install(archived(release, IMAGES, b"images"), disk)
    assert theirs.read_bytes() == b"the operator's"
    assert disk.state().images == ""


@pytest.mark.parametrize(
    ("content", "has_run", "is_added"), [(b"older", False, True), (b"images", False, False), (b"older", True, False)]
)
def test_an_archive_from_before_a_removal_does_not_keep_the_images_from_a_new_k3s(
    release: Path, tmp_path: Path, content: bytes, has_run: bool, is_added: bool
) -> None:
    disk = Disk(HOME, tmp_path / "root")
    theirs = disk.path(f"{DATA}/agent/images/{IMAGES}")
    theirs.parent.mkdir(parents=True)
    theirs.write_bytes(content)
    if has_run:
        disk.path(f"{DATA}/agent/containerd/io.containerd.content.v1.content").mkdir(parents=True)
    install(archived(release, IMAGES, b"images"), disk)
    assert [each.read_bytes() for each in theirs.parent.glob("kairos-*")] == ([b"images"] if is_added else [])


def test_a_damaged_image_archive_is_rejected(release: Path, tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path / "root")
    add_sum(release, IMAGES, "0" * 64)
    with pytest.raises(InvalidReleaseError, match="is damaged"):
        install(archived(release, IMAGES, b"images"), disk)
    assert not list((tmp_path / "root").rglob("*.tar*"))


def test_an_unwritable_image_directory_is_an_error(release: Path, tmp_path: Path) -> None:
    (tmp_path / "root/var").mkdir(parents=True)
    (tmp_path / "root/var/lib").symlink_to("/dev/null")
    with pytest.raises(EngineError, match="cannot"):
        install(archived(release, IMAGES, b"images"), Disk(HOME, tmp_path / "root"))
