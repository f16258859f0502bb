"""Helm and Podman from conda-forge, for a machine of a lab with `containers=True`. Each is downloaded once."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Mapping
from pathlib import Path

from kairos_testing.kubernetes.conda import fetch_package
from kairos_testing.lab import LabError, Machine

HELM = "4.2.0"
PODMAN = "5.8.2"

# The machine has no systemd, and its disk may itself be an overlay.
_ENGINE = """[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
conmon_path = ["{prefix}/bin/conmon"]
helper_binaries_dir = ["{prefix}/lib/podman"]
runtime = "{prefix}/bin/runc"
[network]
network_config_dir = "/run/podman/networks"
"""
_STORAGE = """[storage]
driver = "vfs"
graphroot = "/var/lib/podman"
runroot = "/run/podman/storage"
"""


def helm_program() -> Path:
    """Return the path of `helm`. It is downloaded once. Raises LabError."""
    return fetch_package("kubernetes-helm", HELM) / "bin/helm"


async def install_helm(machine: Machine) -> None:
    """Put `helm` on the machine's PATH. Raises LabError."""
    homes = {f"HELM_{name}_HOME": "/run/helm" for name in ("CACHE", "CONFIG", "DATA")}
    _install(machine, await asyncio.to_thread(helm_program), homes)


async def install_podman(machine: Machine) -> None:
    """Put `podman` on the machine's PATH. It can load, build and save images, as root. Raises LabError."""
    prefix = await asyncio.to_thread(fetch_package, "podman", PODMAN)
    files = {"CONTAINERS_CONF": "/etc/podman.conf", "CONTAINERS_STORAGE_CONF": "/etc/podman-storage.conf"}
    _install(machine, prefix / "bin/podman", files)
    machine.path(files["CONTAINERS_CONF"]).write_text(_ENGINE.format(prefix=prefix))
    machine.path(files["CONTAINERS_STORAGE_CONF"]).write_text(_STORAGE)


def _install(machine: Machine, program: Path, environment: Mapping[str, str]) -> None:
    if not machine.has_cgroups:  # its /usr/local/bin is the host's
        raise LabError(f"cannot install {program.name} on {machine.name}. Create the lab with containers=True")
    command = shlex.join(["env", *(f"{name}={value}" for name, value in environment.items()), str(program)])
    script = machine.path(f"/usr/local/bin/{program.name}")
    script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    script.chmod(0o755)
