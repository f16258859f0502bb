"""Checks the kernel for the features that any kubelet needs, without changing anything.

Source: kubernetes.io, cgroups and container runtimes; `k3s check-config` (k3s-io/k3s, contrib/util/check-config.sh).
"""

from __future__ import annotations

import platform
from collections.abc import Iterator, Mapping
from pathlib import Path

from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_sdk.host.files import read_or_empty

__all__ = ["check_kernel"]

CONTROLLERS = ("cpu", "cpuset", "memory", "pids")
MODULES = {"overlay": "layered container images", "br_netfilter": "services between pods of one node"}

_RED_HAT_FAMILY = ("rhel", "centos", "fedora")


def check_kernel(root: Path, modules: Mapping[str, str]) -> Iterator[Finding]:
    """Check the kernel and yield the findings. `modules` maps further required kernel modules to their purpose."""
    yield _cgroups(root)
    yield _modules(root, {**MODULES, **modules})


def has_cgroup_v1(root: Path) -> bool:
    """Return True if the machine has not booted with the unified hierarchy of cgroup v2."""
    return (root / "sys/fs/cgroup").exists() and not (root / "sys/fs/cgroup/cgroup.controllers").exists()


def _cgroups(root: Path) -> Finding:
    if (root / "run/openrc").exists() and not any(root.glob("sys/fs/cgroup/*")):
        remedy: str = Command("rc-update add cgroups boot && rc-service cgroups start")
        return Finding(
            "cgroups",
            Severity.WRONG,
            "no cgroups are mounted, and the kubelet needs them",
            remedy,
            code="cgroups-not-mounted",
        )
    missing = [name for name in CONTROLLERS if name not in _controllers(root)]
    if missing:
        message = f"the kernel has no cgroup controller {', '.join(missing)}, which the kubelet needs"
        remedy = (
            "remove cgroup_disable=memory from the kernel's command line, or add cgroup_enable=memory at its end, and "
            "reboot. On a Raspberry Pi, check that /boot/firmware is mounted"
        )
        return Finding("cgroups", Severity.WRONG, message, remedy, code="cgroup-controller-missing")
    return Finding("cgroups", Severity.OK, f"{', '.join(CONTROLLERS)} are available")


def _controllers(root: Path) -> set[str]:
    unified = _lines(root / "sys/fs/cgroup/cgroup.controllers")
    if unified:
        return set(unified[0].split())
    rows = [line.split() for line in _lines(root / "proc/cgroups") if not line.startswith("#")]
    return {row[0] for row in rows if len(row) == 4 and row[3] == "1"}


def _modules(root: Path, modules: Mapping[str, str]) -> Finding:
    missing = [name for name in modules if _has_module(root, name) is False]
    if missing:
        needs = ", ".join(f"{name} ({modules[name]})" for name in missing)
        message = f"the kernel has no module {needs}"
        return Finding(
            "kernel modules", Severity.WRONG, message, _how_to_add_modules(root), code="kernel-module-missing"
        )
    if unknown := [name for name in modules if _has_module(root, name) is None]:
        message = f"cannot tell whether the kernel has {', '.join(unknown)}: /lib/modules has no list for it"
        return Finding("kernel modules", Severity.NOTE, message, code="kernel-modules-unknown")
    return Finding("kernel modules", Severity.OK, f"all required kernel modules are available: {', '.join(modules)}")


def _how_to_add_modules(root: Path) -> str:
    """Cloud images of the Red Hat family have the kernel, but not the package with br_netfilter.

    Without a version, dnf installs the modules of the newest kernel, which may not be the one that runs.
    Source: k3s-io/k3s-ansible, issues 419 and 536.
    """
    if _distributions(root).isdisjoint(_RED_HAT_FAMILY):
        return "install the full kernel package of your Linux distribution"
    return Remedy(
        "run ",
        Command("dnf install kernel-modules-extra-$(uname -r)"),
        " as root. If dnf no longer has that version, install kernel-modules-extra, and reboot",
    )


def _distributions(root: Path) -> set[str]:
    """Return the ID of the Linux distribution, and those of its relatives. Source: os-release(5)."""
    names: set[str] = set()
    for line in _lines(root / "etc/os-release") or _lines(root / "usr/lib/os-release"):
        key, _, value = line.partition("=")
        if key in ("ID", "ID_LIKE"):
            names.update(value.strip("\"' ").split())
    return names


def _has_module(root: Path, name: str) -> bool | None:
    """Return True if a kernel module is loaded, built in or loadable; None if that cannot be determined."""
    known = _lines(root / "proc/modules")
    if any(line.split()[0] == name for line in known) or (root / "sys/module" / name).exists():
        return True
    if not (root / "lib/modules" / platform.release() / "modules.builtin").exists():
        return None
    return name in installed_modules(root)


def installed_modules(root: Path) -> set[str]:
    """Return the names of the running kernel's built-in and loadable modules; none if /lib/modules does not tell."""
    directory = root / "lib/modules" / platform.release()
    lines = [*_lines(directory / "modules.builtin"), *_lines(directory / "modules.dep")]
    return {Path(line.partition(":")[0]).name.partition(".")[0].replace("-", "_") for line in lines}


def _lines(file: Path) -> list[str]:
    return [line for line in read_or_empty(file).splitlines() if line.strip()]
