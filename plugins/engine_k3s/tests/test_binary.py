from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from kairos_engine_k3s.binary import (
    KUBECTL,
    PROGRAM,
    find_program,
    link_kubectl,
    program_version,
    program_version_sync,
    put_program,
    unlink_kubectl,
)
from kairos_engine_k3s.launch import HOME

from kairos_core import EngineError
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program
from kairos_testing.k3s import install_fake_k3s


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    disk = Disk(HOME, tmp_path / "root")
    disk.path(PROGRAM).parent.mkdir(parents=True)
    return disk


def drafted(disk: Disk, content: str = "ours") -> Path:
    draft = disk.path(PROGRAM).with_name(".k3s.new")
    draft.write_text(content)
    draft.chmod(0o600)
    return draft


def test_installing_k3s_leaves_an_executable_binary_and_no_temporary_file(disk: Disk) -> None:
    installed = put_program(drafted(disk), disk)
    assert os.access(installed, os.X_OK)
    assert find_program(disk.root) == installed
    assert disk.state().program == PROGRAM
    assert os.listdir(disk.path(PROGRAM).parent) == ["k3s"]


@pytest.mark.parametrize("has_selinux", [True, False])
def test_k3s_gets_the_label_of_its_installer_on_a_machine_with_selinux(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, has_selinux: bool
) -> None:
    labels = {}
    monkeypatch.setattr(os, "setxattr", lambda path, name, value: labels.update({(os.stat(path).st_ino, name): value}))
    if has_selinux:
        disk.path("/sys/fs/selinux").mkdir(parents=True)
        disk.path("/sys/fs/selinux/enforce").write_text("1")
    installed = put_program(drafted(disk), disk)
    expected = {(os.stat(installed).st_ino, "security.selinux"): b"system_u:object_r:container_runtime_exec_t:s0"}
    assert labels == (expected if has_selinux else {})


def test_replacing_the_binary_marks_the_service_for_restart(disk: Disk) -> None:
    disk.remember(service="k3s", running="a digest")
    put_program(drafted(disk), disk)
    assert (disk.state().service, disk.state().running) == ("k3s", "")


def test_a_preexisting_k3s_binary_is_restored_on_removal(disk: Disk) -> None:
    disk.path(PROGRAM).write_text("the operator's")
    put_program(drafted(disk, "ours"), disk)
    put_program(drafted(disk, "ours, another version"), disk)
    assert disk.path(PROGRAM).read_text() == "ours, another version"
    disk.remove(PROGRAM)
    assert disk.path(PROGRAM).read_text() == "the operator's"


def test_a_preexisting_k3s_symlink_is_restored_as_a_symlink(disk: Disk, tmp_path: Path) -> None:
    (tmp_path / "elsewhere").write_text("the operator's")
    disk.path(PROGRAM).symlink_to(tmp_path / "elsewhere")
    put_program(drafted(disk), disk)
    assert (tmp_path / "elsewhere").read_text() == "the operator's"
    disk.remove(PROGRAM)
    assert disk.path(PROGRAM).is_symlink()


def test_the_error_for_a_failed_install_names_the_target_path(disk: Disk) -> None:
    draft = drafted(disk)
    draft.unlink()
    with pytest.raises(EngineError, match=r"cannot put k3s into .*usr/local/bin/k3s"):
        put_program(draft, disk)


def test_the_kubectl_symlink_is_created_only_if_kairos_installed_k3s(disk: Disk) -> None:
    link_kubectl(disk)
    assert not disk.path(KUBECTL).is_symlink()
    put_program(drafted(disk), disk)
    link_kubectl(disk)
    link_kubectl(disk)
    assert disk.path(KUBECTL).samefile(disk.path(PROGRAM))
    unlink_kubectl(disk)
    assert os.listdir(disk.path(PROGRAM).parent) == ["k3s"]


@pytest.mark.parametrize("target", [None, "k3s", "/usr/local/bin/k3s", "missing"])
def test_a_preexisting_kubectl_is_neither_replaced_nor_removed(disk: Disk, target: str | None) -> None:
    put_program(drafted(disk), disk)
    kubectl = disk.path(KUBECTL)
    if target is None:
        kubectl.write_text("the operator's")
    else:
        kubectl.symlink_to(target)
    before = kubectl.lstat().st_ctime_ns
    link_kubectl(disk)
    unlink_kubectl(disk)
    assert kubectl.lstat().st_ctime_ns == before


def test_kubectl_is_not_linked_if_a_package_provides_it(disk: Disk) -> None:
    put_program(drafted(disk), disk)
    disk.path("/usr/bin").mkdir()
    disk.path("/usr/bin/kubectl").touch(mode=0o755)
    link_kubectl(disk)
    assert not disk.path(KUBECTL).is_symlink()


async def test_the_version_is_the_name_of_the_release_without_the_commit(tmp_path: Path) -> None:
    program = str(install_fake_k3s(tmp_path, version="v1.35.1+k3s1"))
    for flag in ("--version", "-v"):
        _, output = await run_program(program, flag)
        assert re.fullmatch(r"k3s version v1\.35\.1\+k3s1 \([0-9a-f]{8}\)\ngo version go\S+\n", output)
    assert await program_version(program) == program_version_sync(program) == "v1.35.1+k3s1"
