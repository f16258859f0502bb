"""Configures systemd on a machine of the lab, and waits until it has booted. systemd.sh prepares the mounts."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from collections.abc import Mapping
from typing import TYPE_CHECKING

from kairos_testing.lab.namespaces import LabError

if TYPE_CHECKING:
    from kairos_testing.lab.machine import Machine

BOOT_TIMEOUT = 60.0

# The kernel's log and audit records are the host's.
_JOURNALD = "[Journal]\nReadKMsg=no\nAudit=no\nRateLimitBurst=0\n"


def check_systemd() -> None:
    """Raise LabError if the host lacks systemd. It need not be running."""
    if not os.path.exists("/lib/systemd/systemd") or shutil.which("setpriv") is None:
        raise LabError("the lab needs systemd and setpriv. Install them: apt-get install systemd util-linux")


def configure(machine: Machine, environment: Mapping[str, str]) -> None:
    """Write the configuration of systemd and journald. Services get the environment of the machine's other programs."""
    words = (
        json.dumps(f"{name}={value}".replace("%", "%%"), ensure_ascii=False) for name, value in environment.items()
    )
    machine.path("/etc/systemd/system").mkdir(parents=True, exist_ok=True)
    manager = f"[Manager]\nLogTarget=journal\nDefaultEnvironment={' '.join(words)}\n"
    machine.path("/etc/systemd/system.conf").write_text(manager)
    machine.path("/etc/systemd/journald.conf").write_text(_JOURNALD)


async def until_booted(machine: Machine) -> None:
    """Wait until systemd accepts commands and journald runs. Other units may still be starting. Raises LabError."""
    try:
        async with asyncio.timeout(BOOT_TIMEOUT):
            while not machine.path("/run/systemd/private").exists():
                if not machine.path("/run").exists():
                    raise LabError(f"{machine.name}: systemd exited while booting")
                await asyncio.sleep(0.02)
            await machine.run("systemctl", "start", "basic.target", timeout=BOOT_TIMEOUT)
    except TimeoutError:
        raise LabError(f"{machine.name}: systemd did not boot within {BOOT_TIMEOUT:g} s") from None
