"""The program k3s: finds it, asks its version, puts a draft of it into its place, and links kubectl to it."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from pathlib import Path

from kairos_core import Disk, EngineError, locate_program, run_program

PROGRAM = "/usr/local/bin/k3s"
"""The path where Kairos installs k3s, as k3s' installer does."""

PLACES = (PROGRAM, "/usr/bin/k3s", "/opt/bin/k3s")
"""The paths where k3s' installer and Kairos' images put k3s; searched after PATH."""

KUBECTL = "/usr/local/bin/kubectl"
_OUR_LINK = "./k3s"
"""The target of our link. This spelling tells it from a link made by hand or by k3s' installer (`k3s`)."""

MISSING = (
    "k3s is not installed on this machine, and nothing says where to get it. Put the k3s binary into /usr/local/bin; "
    "or set k3s.install.version or k3s.install.channel to download it (k3s.install.url names a mirror); or set "
    "k3s.install.source to a k3s binary or to a directory that holds one (see https://github.com/k3s-io/k3s/releases)."
)


VERSION_TIMEOUT = 20.0
"""Seconds that k3s has to tell its version; a busy small machine needs some to read a program of 70 MB."""


class UnfitError(EngineError):
    """The file is not the wanted k3s, and its source has no better one a second later."""


def find_program(root: Path) -> str | None:
    """Return the path of k3s; under another root than / only that root is searched."""
    return locate_program("k3s", PLACES, root)


async def program_version(program: str) -> str:
    """Return the version that k3s tells of itself. Raises EngineError.

    Its first line is `NAME version v1.35.1+k3s1 (c5b15879)`, with the name that the file has at this moment.
    """
    _, output = await run_program(program, "--version", timeout=VERSION_TIMEOUT)
    return _version_in(output) or "unknown"


def told_version(program: str) -> str:
    """Return the version that k3s tells of itself, outside of an event loop; nothing when it cannot tell."""
    try:
        done = subprocess.run(
            [program, "--version"], capture_output=True, text=True, timeout=VERSION_TIMEOUT, check=True
        )
    except (OSError, ValueError, subprocess.SubprocessError):
        return ""
    return _version_in(done.stdout)


def _version_in(output: str) -> str:
    return (output.splitlines() or [""])[0].rpartition(" version ")[2].strip()


def put_program(draft: Path, disk: Disk) -> str:
    """Move a verified draft within its directory to PROGRAM, in one step; return the path. Raises EngineError.

    The operator's own k3s is kept beside it, and comes back when ours is removed. A running k3s is restarted: the
    record then says that no service runs from these files.
    """
    target = disk.path(PROGRAM)
    try:
        if target.exists() and not disk.state().program:
            disk.keep_aside(PROGRAM)
        disk.remember(program=PROGRAM, running="")
        draft.chmod(0o755)
        draft.replace(target)
        _sync(target.parent)
    except OSError as error:
        raise EngineError(f"cannot put k3s into {target}: {error.strerror}. Is it read-only?") from None
    return str(target)


def link_kubectl(disk: Disk) -> None:
    """Link kubectl to the k3s that Kairos installed, unless the machine has a kubectl. Raises EngineError."""
    if disk.state().program and locate_program("kubectl", ("/usr/bin/kubectl",), disk.root) is None:
        with suppress(OSError):  # the name is taken or the directory is read-only; `k3s kubectl` still works
            disk.path(KUBECTL).symlink_to(_OUR_LINK)


def unlink_kubectl(disk: Disk) -> None:
    """Remove the link that `link_kubectl` made; any other kubectl stays. Raises EngineError."""
    link = disk.path(KUBECTL)
    if link.is_symlink() and os.readlink(link) == _OUR_LINK:
        disk.remove(KUBECTL)


def _sync(directory: Path) -> None:
    """Sync a directory to the disk, so that a power cut leaves the old file or the new one."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
