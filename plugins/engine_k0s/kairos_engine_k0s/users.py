"""Creates the system users of a k0s controller, like `k0s install`. Otherwise etcd and the API server run as root.

`k0s reset` deletes them. Source: pkg/install and pkg/constant of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from kairos_core import EngineError, Finding, Severity
from kairos_core.model import Command, Remedy
from kairos_engine_k0s.launch import Launch
from kairos_sdk.host.commands import locate_program
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

_log = logging.getLogger(__name__)

USERS = ("etcd", "konnectivity-server", "kube-apiserver", "kube-scheduler")

_FIRST_UNPRIVILEGED_PORT = 1024


async def create_users(disk: Disk, launch: Launch) -> None:
    """Create the missing users before a controller's first start. A failure is logged, since k0s runs without them.

    A controller that already has data is left alone: before 1.34, k0s starts etcd as the new user but leaves its files
    to root.
    """
    if not launch.is_controller or disk.path(f"{launch.data_directory}/pki/ca.key").exists():
        return
    try:
        for user in await asyncio.to_thread(_missing, disk, launch):
            await run_program(*_command(disk.root, launch.data_directory), user)
    except EngineError as error:
        _log.warning("parts of k0s run as root, because its system users cannot be created: %s", error)


def examine_users(disk: Disk, launch: Launch) -> Finding:
    """Check that a controller's users exist. Raises EngineError."""
    missing = " ".join(_missing(disk, launch))
    if not missing:
        return Finding("k0s users", Severity.OK, "the system users that k0s needs exist")
    remedy = Remedy(
        "with k0s 1.34 or later: ", Command(f"for u in {missing}; do useradd --system $u; done; kairos engine restart")
    )
    return Finding(
        "k0s users",
        Severity.NOTE,
        f"parts of k0s run as root, because these system users are missing: {missing}",
        remedy,
        code="k0s-users-missing",
    )


def _missing(disk: Disk, launch: Launch) -> list[str]:
    present = {line.partition(":")[0] for line in (disk.read("/etc/passwd") or "").splitlines()}
    if launch.spec.api_port < _FIRST_UNPRIVILEGED_PORT:
        present.add("kube-apiserver")  # k0s 1.34 gives this user no capability to open the port
    return [user for user in USERS if user not in present]


def _command(root: Path, home: str) -> tuple[str, ...]:
    """Return the command (shadow-utils or BusyBox) that creates a user who cannot log in. Raises EngineError."""
    shell = _locate("nologin", root) or "/bin/false"
    if useradd := _locate("useradd", root):
        return useradd, "--system", "--no-create-home", "--home-dir", home, "--shell", shell
    if adduser := _locate("adduser", root):
        return adduser, "-S", "-D", "-H", "-h", home, "-s", shell
    raise EngineError("neither useradd nor adduser is installed")


def _locate(name: str, root: Path) -> str | None:
    return locate_program(name, (f"/usr/sbin/{name}", f"/sbin/{name}"), root)
