"""Detects the init system of a machine or of an image, and chooses the supervisor for it."""

from __future__ import annotations

import os
from enum import Enum, auto
from pathlib import Path

from kairos_sdk.service.definition import Home
from kairos_sdk.service.supervisor import Supervisor

__all__ = ["detect_supervisor"]


class InitSystem(Enum):
    """The init systems for which Kairos writes services."""

    SYSTEMD = auto()
    OPENRC = auto()


_RUNNING = {"run/systemd/system": InitSystem.SYSTEMD, "run/openrc": InitSystem.OPENRC}
"""The directories of running init systems. Source: sd_booted(3); OpenRC's rc-service."""

_INSTALLED = {
    "usr/lib/systemd/systemd": InitSystem.SYSTEMD,
    "lib/systemd/systemd": InitSystem.SYSTEMD,
    "sbin/openrc-run": InitSystem.OPENRC,
    "usr/sbin/openrc-run": InitSystem.OPENRC,
}


def running_init_system(root: Path) -> InitSystem | None:
    """Return the running init system of a machine, or None if there is none, as in most containers."""
    return next((system for place, system in _RUNNING.items() if (root / place).is_dir()), None)


def installed_init_system(root: Path) -> InitSystem | None:
    """Return the init system that is installed under a root, whether it runs or not."""
    return next((system for place, system in _INSTALLED.items() if (root / place).exists()), None)


def detect_supervisor(home: Home, root: Path = Path("/")) -> Supervisor:
    """Return the supervisor of the init system that runs, not of one that is merely installed.

    Its services inherit the HTTP proxy of this process.
    """
    supervisor = _running_supervisor(home, root)
    supervisor.inherited = os.environ
    supervisor.proxy_ca_file = f"{home.state}/proxy-ca.pem"
    return supervisor


def _running_supervisor(home: Home, root: Path) -> Supervisor:
    # Import lazily, because an agent needs only one of the three supervisors.
    match running_init_system(root):
        case InitSystem.SYSTEMD:
            from kairos_sdk.service.systemd import Systemd  # noqa: PLC0415

            return Systemd(root)
        case InitSystem.OPENRC:
            from kairos_sdk.service.openrc import OpenRc  # noqa: PLC0415

            return OpenRc(home, root)
        case None:
            from kairos_sdk.service.child_process import ChildProcess  # noqa: PLC0415

            return ChildProcess(home, root)
