"""The differences between Linux, macOS and Windows. Nodes run on Linux, and an administrator's computer on any of them.

Code that uses a name which some system lacks must compare `sys.platform` itself: mypy understands no other test.
"""

from __future__ import annotations

import os
import sys

from kairos_core.errors import KairosError

IS_LINUX: bool = sys.platform == "linux"
IS_WINDOWS: bool = sys.platform == "win32"

_WINDOWS_USER = 1000


def user_id() -> int:
    """Return the effective user ID. Windows has no such numbers, so there one fixed number means the current user."""
    if sys.platform == "win32":
        return _WINDOWS_USER
    return os.geteuid()


def is_root() -> bool:
    """Return True if this process runs as root. Always False on Windows."""
    return user_id() == 0


def require_linux(what: str) -> None:
    """Raise KairosError on any other system. `what` names the command or feature, such as `kairos start`."""
    if not IS_LINUX:
        raise KairosError(f"{what} needs Linux. Run it on a node of the cluster.")
