"""Downloads the Linux wheels of the dependencies with pip, in the versions that Kairos is tested with."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Iterator
from email import message_from_string
from email.message import Message
from importlib.resources import files
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.processes import DeployError

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
"""The kernel's name for each architecture."""

GLIBC = "2.28"
"""The archive's C library. conda-forge's later ones come from distributions that need a newer CPU than x86-64."""


def constraints() -> str:
    """Return the tested versions. A wheel of kairos-core contains them, and a clone has them in its root."""
    core = Path(str(files("kairos_core")))
    file = core / "constraints.txt"
    return (file if file.exists() else core.with_name(file.name)).read_text(encoding="ascii")


def pinned(requirements: Iterable[str], arch: str) -> dict[str, str]:
    """Return the requirements that apply on a node, by name, each narrowed to its tested version."""
    lines = (line for line in constraints().splitlines() if not line.startswith("#"))
    tested = dict(_on_a_node(lines, arch))
    return {name: tested.get(name, wanted) for name, wanted in _on_a_node(requirements, arch)}


def node_environment(arch: str) -> dict[str, str]:
    """Return the values of the environment markers (PEP 508) on a node."""
    return {
        "os_name": "posix",
        "sys_platform": "linux",
        "platform_system": "Linux",
        "platform_machine": MACHINES[arch],
        "implementation_name": "cpython",
        "platform_python_implementation": "CPython",
        "extra": "",
        "python_version": PYTHON_VERSION,
        "python_full_version": f"{PYTHON_VERSION}.99",
    }


def platforms(arch: str) -> list[str]:
    """Return the platform tags of the wheels that run on a node, the newest first."""
    newest = int(GLIBC.partition(".")[2])
    systems = [*(f"manylinux_2_{minor}" for minor in range(newest, 16, -1)), "manylinux2014"]
    return [f"{system}_{MACHINES[arch]}" for system in systems]


def _on_a_node(requirements: Iterable[str], arch: str) -> Iterator[tuple[str, str]]:
    node = node_environment(arch)
    for requirement in map(Requirement, requirements):
        name = canonicalize_name(requirement.name)
        if not requirement.marker or requirement.marker.evaluate(node):
            yield name, f"{name}{requirement.specifier}"


def download_wheels(requirements: Iterable[str], arch: str, directory: Path) -> list[Path]:
    """Download the wheels of the requirements, and of their dependencies. Raises DeployError.

    pip would select the dependencies for the system that it runs on, so it gets one level of them at a time.
    """
    done: dict[str, str] = {}
    while missing := {name: pin for name, pin in pinned(requirements, arch).items() if name not in done}:
        download(missing.values(), arch, directory)
        done |= missing
        found = map(metadata, directory.glob("*.whl"))
        requirements = [requirement for each in found for requirement in each.get_all("Requires-Dist", ())]
    return sorted(directory.glob("*.whl"), key=lambda wheel: wheel.name)


def metadata(wheel: Path) -> Message:
    """Return a wheel's metadata. importlib.metadata would keep the file open, and Windows could not delete it."""
    with zipfile.ZipFile(wheel) as members:
        name = next(name for name in members.namelist() if name.partition(".dist-info/")[2] == "METADATA")
        return message_from_string(members.read(name).decode())


def download(pins: Iterable[str], arch: str, directory: Path) -> None:
    """Download the wheels of these requirements, without their dependencies. Raises DeployError."""
    environment = {**os.environ, "PIP_CONSTRAINT": os.devnull}  # the user's own constraints might conflict
    for ours, theirs in (("PIP_CERT", "SSL_CERT_FILE"), ("PIP_INDEX_URL", "UV_DEFAULT_INDEX")):
        if value := os.environ.get(theirs):
            environment.setdefault(ours, value)
    bundled = Path(sys.prefix, "lib/pip.whl")  # of an installed archive
    pip = [f"{bundled}/pip"] if bundled.exists() else ["-m", "pip"]
    command = [
        *(sys.executable, "-P", *pip, "download", "--quiet", "--disable-pip-version-check", "--no-input"),
        *("--no-deps", "--only-binary=:all:", "--implementation=cp", f"--python-version={PYTHON_VERSION}"),
        *(f"--platform={each}" for each in platforms(arch)),
        *(f"--dest={directory}", *pins),
    ]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2].removeprefix("ERROR: ").rstrip(".")
        raise DeployError(f"pip cannot download the dependencies: {reason}. To use a mirror, set PIP_INDEX_URL.")
