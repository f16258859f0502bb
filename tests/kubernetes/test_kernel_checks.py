"""The kernel checks for a kubelet, on directories that imitate /proc, /sys and /lib/modules."""

from __future__ import annotations

import platform
from pathlib import Path

import pytest

from kairos_core.model import Severity
from kairos_sdk.engine.kernel_checks import check_kernel

V1 = "#subsys_name\thierarchy\tnum_cgroups\tenabled\ncpuset\t3\t1\t1\ncpu\t1\t1\t1\nmemory\t4\t1\t{}\npids\t5\t1\t1\n"
BUILTIN = "kernel/fs/overlayfs/overlay.ko\nkernel/drivers/net/vxlan/vxlan.ko\n"
LOADABLE = "kernel/net/bridge/br_netfilter.ko.xz: kernel/net/bridge/bridge.ko.xz\n"


def machine(root: Path, **files: str) -> Path:
    """Write files under `root`; `__` in a name stands for a slash."""
    for name, text in files.items():
        file = root / name.replace("__", "/").replace("RELEASE", platform.release())
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return root


def modules(root: Path, builtin: str, loadable: str) -> None:
    directory = root / "lib/modules" / platform.release()
    directory.mkdir(parents=True)
    (directory / "modules.builtin").write_text(builtin)
    (directory / "modules.dep").write_text(loadable)


def wrong(root: Path) -> dict[str, str]:
    findings = check_kernel(root, {"vxlan": "flannel"})
    return {each.check: each.message for each in findings if each.verdict is Severity.WRONG}


@pytest.mark.parametrize(
    "files",
    [{"proc__cgroups": V1.format(1)}, {"sys__fs__cgroup__cgroup.controllers": "cpuset cpu io memory pids\n"}],
)
def test_controllers_are_found_in_cgroup_v1_and_v2(tmp_path: Path, files: dict[str, str]) -> None:
    modules(tmp_path, BUILTIN, LOADABLE)
    assert wrong(machine(tmp_path, **files)) == {}


def test_a_disabled_cgroup_controller_is_reported_as_missing(tmp_path: Path) -> None:
    assert "memory" in wrong(machine(tmp_path, proc__cgroups=V1.format(0)))["cgroups"]


def test_a_missing_kernel_module_is_reported_with_its_purpose(tmp_path: Path) -> None:
    machine(tmp_path, proc__cgroups=V1.format(1), proc__modules="vxlan 1 0 - Live 0x0\n")
    modules(tmp_path, "kernel/fs/overlayfs/overlay.ko\n", "")
    assert wrong(tmp_path) == {
        "kernel modules": "the kernel has no module br_netfilter (services between pods of one node)"
    }


def test_without_module_information_no_module_is_reported_as_missing(tmp_path: Path) -> None:
    assert "kernel modules" not in wrong(machine(tmp_path, proc__cgroups=V1.format(1)))


def test_cgroups_that_openrc_has_not_mounted_are_reported(tmp_path: Path) -> None:
    machine(tmp_path, proc__cgroups=V1.format(1), run__openrc__softlevel="default")
    assert "no cgroups are mounted" in wrong(tmp_path)["cgroups"]


@pytest.mark.parametrize(
    ("os_release", "commands"),
    [
        ('ID="rocky"\nID_LIKE="rhel centos fedora"\n', ("dnf install kernel-modules-extra-$(uname -r)",)),
        ("ID=fedora\n", ("dnf install kernel-modules-extra-$(uname -r)",)),
        ('NAME="Not fedora"\nID=ubuntu\nID_LIKE=debian\n', ()),
    ],
    ids=("rocky", "fedora", "ubuntu"),
)
def test_the_red_hat_family_is_told_the_package_with_the_modules_of_its_running_kernel(tmp_path, os_release, commands):
    files = {"etc/os-release": os_release, f"lib/modules/{platform.release()}/modules.builtin": "fs/overlay.ko\n"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    [finding] = [each for each in check_kernel(tmp_path, {}) if each.code == "kernel-module-missing"]
    assert finding.commands == commands
