"""Recognizes the Kairos OS (kairos.io), whose programs are on a read-only image."""

from __future__ import annotations

import os
from pathlib import Path

_SIGNS = ("etc/kairos-release", "system/oem")
"""Paths that exist only in its images; the first since v3.3."""


def is_kairos_os(root: Path = Path("/")) -> bool:
    """Return True if the system in this directory is the Kairos OS."""
    return any(os.path.exists(root / sign) for sign in _SIGNS)
