"""Restarts the running agent, whether or not it is the service that `kairos install` has written."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from kairos_sdk.host.agent_proxy import restore_environment

RESTART_SIGNAL = getattr(signal, "SIGUSR2", 0)  # Windows lacks it, and has no agent to restart
"""The signal on which an agent shuts down, and then runs its command line again in the same process."""

_RESTART = ("systemctl", "try-restart", "--no-block", "--job-mode=fail", "kairos.service")
_RESTART_TIMEOUT = 2.0


def is_service() -> bool:
    """Return True if systemd or OpenRC has started this process as the service `kairos`."""
    return _is_systemd_service() or os.environ.get("RC_SVCNAME") == "kairos"


def _is_systemd_service() -> bool:
    with suppress(OSError):
        return "/system.slice/kairos.service\n" in Path("/proc/self/cgroup").read_text()
    return False


def restart_agent() -> None:
    """Make the current agent process shut down and start again. Kubernetes keeps running. Does not wait for that."""
    if _is_systemd_service():
        with suppress(OSError, subprocess.SubprocessError):  # after a plain exit, systemd would pause for RestartSec
            subprocess.run(_RESTART, check=True, capture_output=True, timeout=_RESTART_TIMEOUT)
            return
    os.kill(os.getpid(), signal.SIGTERM if is_service() else RESTART_SIGNAL)


def run_command_again() -> NoReturn:
    """Replace this process with a new run of its command line."""
    signal.alarm(0)  # an alarm would survive, and kill the new program
    restore_environment()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - restarts this command
