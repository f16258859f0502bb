"""Starts restic in a root directory with only the volume, a work directory and libraries, so no link leads out.

Usage: python -I -S sandbox.py PROGRAM WORK VOLUME ARGUMENT...

restic never follows links, but a pod can replace a directory with a link while restic reads it, and a backup from a
compromised node can contain anything. Source: mount_namespaces(7), chroot(2), prctl(2).
"""

import ctypes
import os
import signal
import sys
from contextlib import suppress

# From unshare(2) and prctl(2).
_CLONE_NEWNS = 0x20000
_PR_SET_PDEATHSIG = 1

# From mount(2).
_MS_RDONLY = 1
_MS_REMOUNT = 1 << 5
_MS_BIND = 1 << 12
_MS_REC = 1 << 14
_MS_PRIVATE = 1 << 18

_LIBRARIES = ("/lib", "/lib64", "/usr/lib", "/usr/lib64")


def main(program: str, work: str, volume: str, *arguments: str) -> None:
    """Run the program with WORK at /state and VOLUME at /data. It ends when the agent does.

    VOLUME must not be a link: a pod can reach the directory of a restore if its volume is a mount point.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    root = f"{work}/root"

    def check(result: int) -> None:
        if result:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    def mount(source: str, target: str, flags: int) -> None:
        check(libc.mount(os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(flags), None))

    # The agent sets this too, but a busy one may be too late.
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
        score.write("1000")
    check(libc.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)))
    check(libc.unshare(_CLONE_NEWNS))
    mount("", "/", _MS_REC | _MS_PRIVATE)
    handle = os.open(volume, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    for source, name in ((work, "state"), (f"/proc/self/fd/{handle}", "data")):
        os.makedirs(f"{root}/{name}", exist_ok=True)
        mount(source, f"{root}/{name}", _MS_BIND)
    if "--dry-run" in arguments:  # VOLUME is in use, so nothing may change it
        kept = os.statvfs(f"{root}/data").f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
        mount("", f"{root}/data", _MS_BIND | _MS_REMOUNT | _MS_RDONLY | kept)
    for name in filter(os.path.isdir, _LIBRARIES):  # a distribution's restic needs the C library
        os.makedirs(root + name, exist_ok=True)
        mount(name, root + name, _MS_BIND)
        mount("", root + name, _MS_BIND | _MS_REMOUNT | _MS_RDONLY)
    executable = os.open(program, os.O_RDONLY)
    os.chroot(root)
    os.chdir("/")
    os.execve(executable, ["restic", *arguments], os.environ)  # noqa: S606 - the purpose of this program


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"cannot start {sys.argv[1]} in a mount namespace: {error.strerror}")
