"""Suggests a `sudo` command line when a command fails because only root may access a file or socket."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

SUDO_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The directories that sudo searches on every distribution. Debian's sudo also searches /usr/local/bin."""

_SECRET_WORDS = ("token", "secret", "password")
_MAX_ARGUMENT = 100
"""A longer argument is hidden, because it may be a network token."""


def sudo_command(error: BaseException) -> str | None:
    """Return the running command with sudo, if `error` was caused by denied access to a path that belongs to root."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, PermissionError):
        cause = cause.__cause__ or cause.__context__
    if cause is None or os.geteuid() == 0 or not isinstance(cause.filename, str | Path):
        return None
    if not _belongs_to_root(Path(cause.filename).absolute()):
        return None
    api = os.environ.get("KAIROS_API")  # sudo clears the environment
    return shlex.join(["sudo", *(["env", f"KAIROS_API={api}"] if api else []), *_program(), *_public_arguments()])


def _belongs_to_root(path: Path) -> bool:
    """Return True if root owns the path. For a missing or hidden path, the nearest visible directory decides."""
    return next(each for each in (path, *path.parents) if os.path.exists(each)).stat().st_uid == 0


def _program() -> list[str]:
    if sys.argv[0].endswith("__main__.py"):
        return [sys.executable, "-m", "kairos_core.cli"]
    if shutil.which("kairos", path=SUDO_PATH):
        return ["kairos"]
    return [shutil.which("kairos") or os.path.abspath(sys.argv[0])]


def _public_arguments() -> list[str]:
    """Return the arguments of the running command, with "..." in place of each argument that may be a secret."""
    shown: list[str] = []
    follows_secret_flag = False
    for argument in sys.argv[1:]:
        flag, equals, _ = argument.partition("=")
        is_secret_name = any(word in flag.lower() for word in _SECRET_WORDS)
        if follows_secret_flag or len(argument) > _MAX_ARGUMENT:
            shown.append("...")
        else:
            shown.append(f"{flag}=..." if is_secret_name and equals else argument)
        follows_secret_flag = is_secret_name and flag.startswith("-") and not equals
    return shown
