"""Gets the executables that conda-forge lacks, from the PATH or by unpacking Debian packages."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from kairos_testing.kubernetes.cache import cached
from kairos_testing.lab import LabError

CONTAINERD = ("containerd", "containerd-shim-runc-v2", "ctr")
OLDEST_CONTAINERD = (1, 6)
"""The first version with the CRI v1 API, which the kubelet requires."""

APPLETS = frozenset({"sh", "sleep", "sed", "httpd", "wget", "nslookup", "timeout", "mkdir", "grep", "tail", "seq"})
"""The busybox commands that the images and the workload need."""


def fetch_containerd() -> Path:
    """Return the directory that contains the containerd executables (`CONTAINERD`). Raises LabError."""
    if found := shutil.which("containerd"):
        directory = Path(found).parent
        version = re.search(r" v?(\d+)\.(\d+)\.", _output(found, "--version"))
        is_complete = all((directory / name).exists() for name in CONTAINERD)
        if is_complete and version and (int(version[1]), int(version[2])) >= OLDEST_CONTAINERD:
            return directory.resolve()
    return cached("containerd", lambda directory: _unpack("containerd", CONTAINERD, directory))


def fetch_busybox() -> Path:
    """Return a busybox executable that provides all commands listed in `APPLETS`. Raises LabError."""
    if (found := shutil.which("busybox")) and set(applets(Path(found))) >= APPLETS:
        return Path(found)
    return cached("busybox", lambda directory: _unpack("busybox-static", ["busybox"], directory)) / "busybox"


def applets(busybox: Path) -> list[str]:
    """Return the commands that a busybox provides."""
    return _output(str(busybox), "--list").split()


def _output(*command: str) -> str:
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout
    except OSError:
        return ""


def _unpack(package: str, programs: Sequence[str], directory: Path) -> None:
    """Copy programs out of a Debian package. Installing the package would start its service on the host."""
    if not shutil.which("apt-get"):
        raise LabError(f"no usable {programs[0]} is on the PATH. Install it with your package manager")
    work = directory / "package"
    work.mkdir()
    try:
        _run(package, ["apt-get", "download", "--quiet", package], work)
    except LabError:  # the host's package lists are missing or outdated: use private ones
        (work / "lists/partial").mkdir(parents=True)
        private = ["apt-get", "--quiet", "-o", f"Dir::State::Lists={work}/lists", "-o", f"Dir::Cache={work}"]
        _run(package, [*private, "update"], work)
        _run(package, [*private, "download", package], work)
    _run(package, ["dpkg-deb", "--extract", *map(str, work.glob("*.deb")), "."], work)
    for name in programs:
        found = next(work.glob(f"**/bin/{name}"), None)
        if found is None:
            raise LabError(f"the package {package} does not contain {name}. Put a complete {programs[0]} on the PATH")
        found.rename(directory / name)
    shutil.rmtree(work)


def _run(package: str, command: Sequence[str], directory: Path) -> None:
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if result.returncode:
        lines = result.stderr.strip().splitlines() or [f"exit code {result.returncode}"]
        reason = next((line for line in lines if line.startswith("E: ")), lines[-1]).removeprefix("E: ")
        raise LabError(f"cannot download the package {package}: {reason.rstrip('.')}")
