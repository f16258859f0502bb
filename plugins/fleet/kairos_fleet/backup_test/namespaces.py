"""Moves the calling process into the namespaces of a sandbox. Raises OSError. Sources: namespaces(7), netdevice(7)."""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import socket
import struct
import sys
from collections.abc import Collection, Set
from contextlib import suppress
from pathlib import Path

# Flags of unshare(2).
PROCESSES = 0x20000000  # CLONE_NEWPID
_MOUNTS = 0x20000  # CLONE_NEWNS
_NETWORK = 0x40000000  # CLONE_NEWNET
_IPC = 0x8000000  # CLONE_NEWIPC

# Flags of mount(2).
_READ_ONLY = 1  # MS_RDONLY
_REMOUNT = 0x20  # MS_REMOUNT
_BIND = 0x1000  # MS_BIND
_RECURSIVE = 0x4000  # MS_REC
_PRIVATE = 0x40000  # MS_PRIVATE

# Requests and flags of netdevice(7).
_SET_FLAGS = 0x8914  # SIOCSIFFLAGS
_SET_ADDRESS = 0x8916  # SIOCSIFADDR
_UP = 0x41  # IFF_UP | IFF_RUNNING

_TOP = Path("/")
_DEVICES = ("null", "zero", "random", "urandom")
_SYSTEM = ("/bin", "/sbin", "/lib", "/lib64", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/lib64", "/sys")
"""What programs need in order to start. Keys and configuration can be anywhere else, such as /oem or /usr/local."""

_libc = ctypes.CDLL(None, use_errno=True)


def unshare(flags: int) -> None:
    """Give this process new namespaces. With PROCESSES, its next child becomes process 1."""
    _check(_libc.unshare(flags), "create namespaces")


def enter(files: Path, root: Path, private: Collection[str], addresses: tuple[str, str]) -> None:
    """Leave this machine's network, and see only its programs and libraries, read-only.

    At the `private` paths, see the files below `files`. `root` is an empty directory. All mounts end with this process.
    """
    unshare(_MOUNTS | _NETWORK | _IPC)
    _mount("", _TOP, _RECURSIVE | _PRIVATE)
    _mount("tmpfs", root, 0, "tmpfs")
    hidden = {Path(each) for name in private for each in (name, os.path.realpath(name))}
    _show(_TOP, root, _visible_paths(), hidden)
    for line in Path("/proc/self/mountinfo").read_text(errors="surrogateescape").splitlines():
        point = Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), line.split()[4]))
        if root in point.parents:
            with suppress(FileNotFoundError):  # another mount covers it
                _mount("", point, _REMOUNT | _BIND | _READ_ONLY)
    for path in map(Path, private):
        inner = path.relative_to(_TOP)
        if (files / inner).exists() and hidden.isdisjoint(path.parents):
            _bind(files / inner, root / inner)
            _mount("", root / inner, _REMOUNT | _BIND)  # without the noexec that /var may have
    for name in _DEVICES:
        _bind(Path("/dev", name), root / "dev" / name)
    (root / "proc").mkdir()
    _mount("proc", root / "proc", 0, "proc")
    os.chroot(root)
    os.chdir("/")
    _add_addresses(*addresses)


def _visible_paths() -> set[Path]:
    """Return the system's programs and libraries, and the code of this Python, which may still import a module."""
    python = [*sys.path, os.path.dirname(sys.executable), os.path.realpath(sys.executable), f"{sys.prefix}/pyvenv.cfg"]
    python += map(str, Path(sys.base_prefix).glob("lib/*.so*"))
    return {Path(each) for name in (*_SYSTEM, *python) for each in (name, os.path.realpath(name))} - {_TOP}


def _show(directory: Path, target: Path, visible: Set[Path], hidden: Set[Path]) -> None:
    """Mount the visible paths of a directory below `target`, except the hidden paths in them."""
    target.mkdir(exist_ok=True)
    for path in directory.iterdir() if directory.is_dir() else ():
        is_visible = not visible.isdisjoint((path, *path.parents))
        if path in hidden or not (is_visible or _is_above(path, visible)):
            continue
        if not is_visible or _is_above(path, hidden):
            _show(path, target / path.name, visible, hidden)
        elif path.is_symlink():
            (target / path.name).symlink_to(path.readlink())
        elif path.is_dir() or path.is_file():
            _bind(path, target / path.name)


def _is_above(directory: Path, paths: Set[Path]) -> bool:
    return any(directory in each.parents for each in paths)


def _bind(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        target.mkdir(exist_ok=True)
    else:
        target.touch()
    _mount(str(source), target, _BIND | _RECURSIVE)


def _mount(source: str, target: Path, flags: int, kind: str = "") -> None:
    result = _libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), None)
    _check(result, f"mount {target}")


def _add_addresses(ipv4: str, ipv6: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sH22x", b"lo", _UP))
        fcntl.ioctl(control, _SET_ADDRESS, struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton(ipv4)))
    with suppress(OSError), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as control:  # IPv6 may be off
        address = socket.inet_pton(socket.AF_INET6, ipv6)
        fcntl.ioctl(control, _SET_ADDRESS, struct.pack("16sIi", address, 128, socket.if_nametoindex("lo")))


def _check(result: int, action: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), f"cannot {action}: {os.strerror(ctypes.get_errno())}")
