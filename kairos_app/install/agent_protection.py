"""Keeps the agent and the VPN running when pods take all memory.

The agent does this at each start, because an upgrade does not rewrite its service file, and some agents have none.

Without protection, the kernel drops the pages of the agent's code long before it kills a pod, and each packet then
waits for the disk. Source: "memory.min" in the kernel's admin-guide/cgroup-v2.rst. cgroup v1 has no such setting.
"""

from __future__ import annotations

import logging
from pathlib import Path

from kairos_app.install.definition import PROTECTED_MEMORY, SERVICE
from kairos_core.errors import ServiceError
from kairos_sdk.host.commands import Command
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.oom_score import protect_from_oom

_log = logging.getLogger(__name__)


def protect_agent(root: Path = Path("/")) -> None:
    """Lower this process's OOM score, and protect the memory of its service until the next boot. Never fails."""
    protect_from_oom()
    try:
        _protect_memory(root)
    except (OSError, ServiceError) as error:
        _log.warning("cannot protect the agent's memory from pods: %s", error)


def _protect_memory(root: Path) -> None:
    """Values that somebody has set stay, and so does the cgroup of an agent that is not the service."""
    lines = read_or_empty(root / "proc/self/cgroup").splitlines()
    cgroups = root / "sys/fs/cgroup"
    if f"0::/system.slice/{SERVICE}.service" in lines:
        # A cgroup gets no more protection than its parent has. systemd would undo a direct write.
        for cgroup in (cgroups / "system.slice", cgroups / f"system.slice/{SERVICE}.service"):
            if _is_unprotected(cgroup):
                setting = f"MemoryMin={PROTECTED_MEMORY}"
                Command(("systemctl", "set-property", "--runtime", cgroup.name, setting)).run_blocking()
    elif f"0::/openrc.{SERVICE}" in lines and _is_unprotected(cgroups / f"openrc.{SERVICE}"):
        (cgroups / f"openrc.{SERVICE}/memory.min").write_text(PROTECTED_MEMORY)


def _is_unprotected(cgroup: Path) -> bool:
    return read_or_empty(cgroup / "memory.min").strip() == "0"
