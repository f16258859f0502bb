"""Finds the current user's directories for Kairos. They may not exist yet.

Linux and macOS follow the XDG Base Directory Specification, as most command-line tools do. Windows uses
%LOCALAPPDATA%, which is never copied to a profile server. The XDG variables take precedence on every system.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from kairos_core.system import IS_WINDOWS, is_root, user_id


def home_directory() -> Path:
    """Return the home directory, or /nonexistent for a user who has none, as in some containers."""
    home = Path(os.path.expanduser("~"))
    return home if home.parts[:1] != ("~",) else Path("/nonexistent")


def config_directory(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the directory for the clusters' files and the operator key: ~/.config/kairos."""
    return _named(environment, "XDG_CONFIG_HOME") or _default(environment, "~/.config/kairos", "config")


def cache_directory(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the directory for files that can be downloaded or built again: ~/.cache/kairos.

    If the home directory is missing or read-only, create a private one in $TMPDIR, /var/tmp or /tmp instead.
    """
    if named := _named(environment, "XDG_CACHE_HOME"):
        return named
    usual = _default(environment, "~/.cache/kairos", "cache")
    if IS_WINDOWS or _is_writable(usual):
        return usual
    for parent in filter(os.path.isabs, (environment.get("TMPDIR", ""), "/var/tmp", "/tmp")):  # noqa: S108
        spare = Path(parent, f"kairos-cache-{user_id()}")
        with suppress(OSError):
            spare.mkdir(mode=0o700, exist_ok=True)
            if _is_private(spare):
                return spare
    return usual


def state_directory(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the directory for logs and other state that survives a reboot: ~/.local/state/kairos."""
    return _named(environment, "XDG_STATE_HOME") or _default(environment, "~/.local/state/kairos", "state")


def runtime_directory(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the directory for sockets and locks: $XDG_RUNTIME_DIR/kairos, or else /tmp/kairos-UID.

    It is not in the home directory, because macOS limits a socket's path to 103 bytes. If another user has created it
    first, it is ~/.local/state/kairos/run. Create it with `make_private_directory`, which checks the owner again.
    """
    usual = _named(environment, "XDG_RUNTIME_DIR")
    if usual is None or not usual.is_absolute():
        usual = _default(environment, f"/tmp/kairos-{user_id()}", "run")  # noqa: S108 - see above
    if IS_WINDOWS:
        return usual
    # sudo may keep $HOME, which belongs to another user.
    spare = Path("/var/run/kairos-0") if is_root() else state_directory(environment) / "run"
    try:
        is_usable = _is_private(usual)
    except FileNotFoundError:
        is_usable = not os.path.isdir(spare)  # a bridge may still run there
    except OSError:  # `su` has kept another user's $XDG_RUNTIME_DIR
        is_usable = False
    return usual if is_usable or not spare.is_absolute() else spare


def _is_writable(directory: Path) -> bool:
    """Return True if this user can write to a directory, or create it."""
    existing = next((each for each in (directory, *directory.parents) if os.path.exists(each)), directory)
    return os.path.isdir(existing) and os.access(existing, os.W_OK)


def _is_private(directory: Path) -> bool:
    """Return True if a directory is this user's, and not open to all. Raises OSError."""
    status = directory.lstat()
    if status.st_uid != user_id():  # before a link is followed: another user could change its target later
        return False
    status = directory.stat()
    return status.st_uid == user_id() and not status.st_mode & stat.S_IWOTH


def _named(environment: Mapping[str, str], variable: str) -> Path | None:
    return Path(environment[variable], "kairos") if environment.get(variable) else None


def _default(environment: Mapping[str, str], on_unix: str, on_windows: str) -> Path:
    if IS_WINDOWS:
        return Path(environment.get("LOCALAPPDATA") or Path.home() / "AppData/Local", "kairos", on_windows)
    return home_directory() / on_unix.removeprefix("~/")  # an absolute path stays as it is
