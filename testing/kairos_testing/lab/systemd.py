"""Configures systemd on a machine of the lab. systemd.sh prepares the mounts."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from kairos_testing.lab.namespaces import LabError

BOOT_TIMEOUT = 60.0

# The kernel's log and audit records are the host's.
_JOURNALD = "[Journal]\nReadKMsg=no\nAudit=no\nRateLimitBurst=0\n"


def check_systemd() -> None:
    """Raise LabError if systemd is not installed on the host. systemd does not have to be running."""
    if not os.path.exists("/lib/systemd/systemd") or shutil.which("setpriv") is None:
        raise LabError("the test lab needs systemd and setpriv. Install them: apt-get install systemd util-linux")


def configure(directory: Path, environment: Mapping[str, str]) -> None:
    """Write a machine's systemd and journald settings in /etc/systemd. All services get the given environment."""
    words = (
        json.dumps(f"{name}={value}".replace("%", "%%"), ensure_ascii=False) for name, value in environment.items()
    )
    (directory / "system").mkdir(parents=True, exist_ok=True)
    manager = f"[Manager]\nLogTarget=journal\nDefaultEnvironment={' '.join(words)}\n"
    (directory / "system.conf").write_text(manager)
    (directory / "journald.conf").write_text(_JOURNALD)
