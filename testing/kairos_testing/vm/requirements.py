"""Checks that this machine can run virtual machines."""

from __future__ import annotations

import os
import platform
import shutil
from pathlib import Path

from kairos_testing.lab import LabError

PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "debootstrap": "debootstrap",
    "mke2fs": "e2fsprogs",
    "depmod": "kmod",
    "ip": "iproute2",
    "unshare": "util-linux",
}
"""The required commands and their Debian packages."""


def check_requirements() -> None:
    """Raise LabError if this host cannot run the machines, naming any missing commands and their packages."""
    if platform.machine() != "x86_64":
        raise LabError(f"the virtual machines are x86-64, and this machine is {platform.machine()}. Use an x86-64 host")
    if os.geteuid() != 0:
        raise LabError("virtual machines need root: their disk is built by debootstrap. Run the tests with sudo")
    missing = {program: package for program, package in PROGRAMS.items() if shutil.which(program) is None}
    if missing:
        packages = " ".join(sorted(set(missing.values())))
        raise LabError(f"virtual machines need {', '.join(missing)}. Install them: apt-get install {packages}")


def has_kvm(cpuinfo: Path = Path("/proc/cpuinfo")) -> bool:
    """Return True if the CPU supports virtualization and /dev/kvm is usable. /dev/kvm alone could be emulated."""
    flags = next((line.split() for line in cpuinfo.read_text().splitlines() if line.startswith("flags")), [])
    return bool({"vmx", "svm"} & set(flags)) and os.access("/dev/kvm", os.R_OK | os.W_OK)
