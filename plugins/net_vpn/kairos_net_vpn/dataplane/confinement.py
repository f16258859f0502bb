"""Confinement: the data plane drops all privileges that it does not need, since it parses untrusted datagrams.

The agent has already opened its file descriptors, so it needs no capability to send or for the ioctls of the TUN
device. It keeps its user ID, to authenticate the next agent on the handover socket. Landlock, if available, removes
most of what root could still do: read, write, execute and truncate files, signal processes, and use TCP. It does not
cover file modes and owners. Memory is not limited (RLIMIT_AS): Python can fail anywhere when out of memory, and
`table.MAX_PEERS` bounds the usage.

Sources: capabilities(7), capset(2), prctl(2), landlock(7), core(5).
"""

from __future__ import annotations

import ctypes
import errno
import os
import resource
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress

# Source: linux/prctl.h.
_PR_SET_DUMPABLE = 4
_PR_CAPBSET_DROP = 24
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_CLEAR_ALL = 4

_CAPABILITY_VERSION_3 = 0x20080522
_MAX_CAPABILITIES = 64

# These system calls have the same number on all architectures.
_PIDFD_OPEN = 434
_LANDLOCK_CREATE_RULESET = 444
_LANDLOCK_ADD_RULE = 445
_LANDLOCK_RESTRICT_SELF = 446

# Source: linux/landlock.h.
_PATH_BENEATH = 1
_READ_FILE = 1 << 2
_READ_DIRECTORY = 1 << 3
_VERSION = 1
_FILES = {1: (1 << 13) - 1, 2: 1 << 13, 3: 1 << 14, 5: 1 << 15}
"""The rights to files that each version of Landlock added. Version 1 has all but these: to link into another directory
(2), to truncate (3), ioctls of devices that are opened later (5). Source: linux/landlock.h; Linux 5.13, 5.19, 6.2 and
6.10."""
_TCP = {4: 1 | 2}  # to bind and to connect: Linux 6.7
_SCOPES = {6: 1 | 2}  # no abstract Unix sockets or signals to other processes: Linux 6.12

_libc = ctypes.CDLL(None, use_errno=True)


def give_up_privileges() -> list[str]:
    """Drop all capabilities permanently, and protect the keys from core dumps and other processes.

    Returns a message for each step that the kernel refused. The data plane continues without that step.
    """
    steps: dict[str, Callable[[], None]] = {
        "cannot drop the capability bounding set": _drop_bounding_set,
        "cannot drop ambient capabilities": lambda: _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL),
        "cannot drop capabilities": _drop_capabilities,
        "cannot set no_new_privs": lambda: _prctl(_PR_SET_NO_NEW_PRIVS, 1),
        "cannot protect its memory from other processes": lambda: _prctl(_PR_SET_DUMPABLE, 0),
        "cannot disable core dumps": lambda: resource.setrlimit(resource.RLIMIT_CORE, (0, 0)),
    }
    return [refusal for what, step in steps.items() if (refusal := _refusal_of(what, step))]


def shut_files(sources: Sequence[str] = ()) -> list[str]:
    """Use Landlock to deny this process all file access, except reading from the directories in `sources`.

    These hold Python's modules, some of which (such as codecs) are imported on demand. Returns a message if the kernel
    refused, and nothing if it has no Landlock.
    """
    refusal = _refusal_of("cannot restrict file access with Landlock", lambda: _restrict_files(sources))
    return [refusal] if refusal else []


def open_own_pidfd() -> int:
    """Return a pidfd of this process; this works after confinement too. Raises OSError before Linux 5.3.

    Some Python builds lack `os.pidfd_open`, and this process avoids importing the fallback in `kairos_core`.
    """
    descriptor: int = _libc.syscall(_PIDFD_OPEN, os.getpid(), 0)
    _check(descriptor)
    return descriptor


def _refusal_of(what: str, step: Callable[[], None]) -> str:
    try:
        step()
    except (OSError, ValueError) as error:
        reason = os.strerror(error.errno) if isinstance(error, OSError) and error.errno else str(error)
        return f"{what}: {reason}"
    return ""


def _drop_bounding_set() -> None:
    for capability in range(_MAX_CAPABILITIES):
        try:
            _prctl(_PR_CAPBSET_DROP, capability)
        except OSError as error:
            if error.errno == errno.EINVAL:  # above the last capability of this kernel
                return
            raise


def _drop_capabilities() -> None:
    header = struct.pack("=Ii", _CAPABILITY_VERSION_3, 0)
    _check(_libc.capset(header, bytes(24)))  # effective, permitted and inheritable, 64 bits each


def _restrict_files(sources: Sequence[str]) -> None:
    version = _libc.syscall(_LANDLOCK_CREATE_RULESET, None, ctypes.c_size_t(0), _VERSION)
    if version < 0 and ctypes.get_errno() in (errno.ENOSYS, errno.EOPNOTSUPP):
        return
    _check(version)
    rights = [sum(value for since, value in each.items() if since <= version) for each in (_FILES, _TCP, _SCOPES)]
    attributes = struct.pack("=3Q", *rights)  # a kernel with a shorter structure accepts trailing zeros
    ruleset = _libc.syscall(_LANDLOCK_CREATE_RULESET, attributes, ctypes.c_size_t(len(attributes)), 0)
    _check(ruleset)
    try:
        for source in sources:
            with suppress(FileNotFoundError):
                _allow_reading(ruleset, source)
        _check(_libc.syscall(_LANDLOCK_RESTRICT_SELF, ruleset, 0))
    finally:
        os.close(ruleset)


def _allow_reading(ruleset: int, source: str) -> None:
    path = os.open(source, os.O_PATH | os.O_CLOEXEC)
    try:
        access = _READ_FILE | (_READ_DIRECTORY if os.path.isdir(source) else 0)
        rule = struct.pack("=Qi", access, path)
        _check(_libc.syscall(_LANDLOCK_ADD_RULE, ruleset, _PATH_BENEATH, rule, 0))
    finally:
        os.close(path)


def _prctl(option: int, value: int) -> None:
    zero = ctypes.c_ulong(0)
    _check(_libc.prctl(option, ctypes.c_ulong(value), zero, zero, zero))


def _check(result: int) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), "refused")
