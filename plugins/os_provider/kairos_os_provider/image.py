"""Inspects a Kairos OS image: its Kubernetes distribution, and files left by the upstream Kairos provider."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

from kairos_core import EngineError

UPSTREAM_FILES = (Path("/usr/local/.kairos/deployed"), Path("/etc/systemd/system.conf.d/edgevpn-kairos.env"))
"""Upstream's provider writes these files when it starts Kubernetes and EdgeVPN."""

_VERSION_ARGUMENT = {"k3s": "--version", "k0s": "version"}


def installed_engine() -> str | None:
    """Return "k3s" or "k0s", whichever the image contains; k3s if it has both."""
    return next(filter(shutil.which, _VERSION_ARGUMENT), None)


def engine_version(engine: str) -> str:
    """Return the version of the image's k3s or k0s. Raises EngineError."""
    command = (engine, _VERSION_ARGUMENT[engine])
    output = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False).stdout
    if found := re.search(r"\bv\d+\.\d+\.\d+\S*", output):
        return found[0]
    raise EngineError(f"`{' '.join(command)}` printed no version. Check that {engine} is built for this CPU.")
