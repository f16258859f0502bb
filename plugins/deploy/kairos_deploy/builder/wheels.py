"""Downloads the Linux wheels of the dependencies with pip, in the versions that Kairos is tested with."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Mapping
from email import message_from_string
from email.message import Message
from importlib.resources import files
from pathlib import Path

from packaging.utils import canonicalize_name

from kairos_app.install.third_party import pip_command, pip_variables
from kairos_core.registry.requirements import applicable, walk_requirements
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
    node = node_environment(arch)
    tested = {each.name: each.specifier for each in applicable(constraints().splitlines(), node)}
    wanted = applicable(requirements, node)
    return {each.name: f"{each.name}{tested.get(each.name, each.specifier)}" for each in wanted}


def node_environment(arch: str) -> dict[str, str]:
    """Return the values of the environment markers (PEP 508) on a node."""
    return {
        "os_name": "posix",
        "sys_platform": "linux",
        "platform_system": "Linux",
        "platform_machine": MACHINES[arch],
        "implementation_name": "cpython",
        "platform_python_implementation": "CPython",
        "platform_release": "6.1",  # unknown, but this computer's would be wrong too
        "python_version": PYTHON_VERSION,
        "python_full_version": f"{PYTHON_VERSION}.99",
        "implementation_version": f"{PYTHON_VERSION}.99",
    }


def platforms(arch: str) -> list[str]:
    """Return the platform tags of the wheels that run on a node, the newest first."""
    newest = int(GLIBC.partition(".")[2])
    systems = [*(f"manylinux_2_{minor}" for minor in range(newest, 4, -1)), "manylinux2014"]
    return [f"{system}_{MACHINES[arch]}" for system in (*systems, "manylinux2010", "manylinux1")]


def node_options(arch: str) -> list[str]:
    """Return the options with which pip selects wheels for a node."""
    systems = (f"--platform={each}" for each in platforms(arch))
    return ["--only-binary=:all:", "--implementation=cp", f"--python-version={PYTHON_VERSION}", *systems]


def download_wheels(requirements: Iterable[str], arch: str, directory: Path) -> list[Path]:
    """Download the wheels of the requirements, and of their dependencies. Raises DeployError.

    pip would select the dependencies for the system that it runs on, so it gets one level of them at a time.
    """
    found = {"": list(requirements)}
    wanted: dict[str, str] = {}

    def requires(name: str) -> list[str]:
        if name not in found:
            missing = [pin for each, pin in wanted.items() if each not in found]
            run_pip("download", "--quiet", "--no-deps", *node_options(arch), f"--dest={directory}", *missing)
            for each in map(metadata, directory.glob("*.whl")):
                found[canonicalize_name(each["Name"])] = each.get_all("Requires-Dist", [])
        return found[name]

    for _, requirement in walk_requirements("", requires, node_environment(arch)):
        wanted |= pinned([f"{requirement.name}{requirement.specifier}"], arch)
    return sorted(directory.glob("*.whl"), key=lambda wheel: wheel.name)


def metadata(wheel: Path) -> Message:
    """Return a wheel's metadata. importlib.metadata would keep the file open, and Windows could not delete it."""
    with zipfile.ZipFile(wheel) as members:
        name = next(name for name in members.namelist() if name.partition(".dist-info/")[2] == "METADATA")
        return message_from_string(members.read(name).decode())


def run_pip(*arguments: str, variables: Mapping[str, str] | None = None) -> str:
    """Run pip, and return its output. Raises DeployError."""
    if not (pip := pip_command()):
        raise DeployError(f"this Python has no pip. Run: {sys.executable} -m ensurepip")
    environment = pip_variables() | {"PIP_CONSTRAINT": os.devnull, **(variables or {})}  # the user's might conflict
    command = [*pip, "--no-input", *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        lines = [line for line in done.stderr.splitlines() if line.lower().startswith("error:")]
        reason = (lines or done.stderr.strip().split("\n"))[-1].removeprefix("ERROR: ").rstrip(".")
        raise DeployError(f"pip {arguments[0]} failed: {reason}. To use a mirror, set PIP_INDEX_URL.")
    return done.stdout
