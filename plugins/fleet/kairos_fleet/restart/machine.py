"""Tells when this machine or a process has started, and how to reboot the machine."""

from __future__ import annotations

import os
import time
from pathlib import Path

from kairos_core.host.fingerprint import boot_id
from kairos_sdk.errors import OperationError

_START_TIME = 19
"""The index of `starttime` among the fields after the program's name in /proc/PID/stat (proc_pid_stat(5))."""


def current_boot() -> str:
    """Return an ID that changes whenever this machine or container boots.

    A container shares the kernel's boot ID, so the ID also includes the start time of process 1.
    """
    return f"{boot_id()}.{_start_ticks('1')}"


def start_time(process: str) -> float:
    """Return the Unix time at which a process ("1" or "self") started."""
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - _start_ticks(process) / os.sysconf("SC_CLK_TCK")
    return time.time() - age


def reboot_command() -> tuple[str, ...]:
    """Return the command that asks the init system for an orderly reboot. Raises OperationError if there is none."""
    if Path("/run/systemd/system").is_dir():
        return ("systemctl", "reboot")
    if Path("/run/openrc").is_dir():
        is_openrc_init = Path("/proc/1/comm").read_text().strip() == "openrc-init"
        return ("openrc-shutdown", "--reboot", "now") if is_openrc_init else ("reboot",)
    raise OperationError("the machine runs neither systemd nor OpenRC, so Kairos cannot reboot it")


def _start_ticks(process: str) -> int:
    return int(Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[_START_TIME])
