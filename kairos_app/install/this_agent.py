"""Restarts the running agent, whether or not it is the service that `kairos install` has written."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from kairos_sdk.host.agent_proxy import restore_environment

RESTART_SIGNAL = getattr(signal, "SIGUSR2", 0)  # Windows lacks it, and has no agent to restart
"""The signal on which an agent shuts down, and then runs its command line again in the same process."""


def is_service() -> bool:
    """Return True if systemd or OpenRC has started this process as the service `kairos`."""
    with suppress(OSError):
        if "/system.slice/kairos.service\n" in Path("/proc/self/cgroup").read_text():
            return True
    return os.environ.get("RC_SVCNAME") == "kairos"


def restart_agent() -> None:
    """Make the current agent process shut down and start again. Kubernetes keeps running. Returns immediately."""
    os.kill(os.getpid(), signal.SIGTERM if is_service() else RESTART_SIGNAL)


def run_command_again() -> NoReturn:
    """Replace this process with a new run of its command line."""
    signal.alarm(0)  # an alarm would survive, and kill the new program
    restore_environment()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - restarts this command
