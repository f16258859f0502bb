"""Forks the whole simulation, so that a child process can play another future of the same moment.

The memory is copied by the real fork, but the disks are real files. So the parent waits, and then puts them back.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from stat import S_IMODE, S_ISDIR, S_ISLNK, S_ISREG

from kairos_testing.virtual.system import internals
from kairos_testing.virtual.system.file_locks import real_flock
from kairos_testing.virtual.system.files import disks, real, real_open
from kairos_testing.virtual.system.libraries import libc

_PR_SET_PDEATHSIG = 1
_LOCK = re.compile(rb"FLOCK +\w+ +(READ|WRITE)")
_LOCK_OPERATIONS = {b"READ": fcntl.LOCK_SH, b"WRITE": fcntl.LOCK_EX}


@dataclass(frozen=True, slots=True)
class _Entry:
    path: str
    status: os.stat_result
    content: bytes | None  # of a regular file


@dataclass(frozen=True, slots=True)
class _OpenFile:
    descriptor: int
    path: str
    lock: int | None  # the operation of its flock


def fork() -> int | None:
    """Return None in the child, which must end with `os._exit`. In the parent, wait for that, and return its code."""
    snapshot = _Snapshot()
    watchdog = signal.getitimer(signal.ITIMER_PROF)
    left = internals.leave_loop()
    child = libc.fork()  # the handlers of `os.fork` would end the simulated threads
    internals.enter_loop(left)
    if child < 0:
        raise RuntimeError("the simulation cannot fork")
    if child:
        status = real.waitpid(child, 0)[1]
        snapshot.put_back()
        snapshot.reopen()
        return os.waitstatus_to_exitcode(status)
    libc.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    signal.setitimer(signal.ITIMER_PROF, *watchdog)  # a child inherits no timer
    snapshot.reopen()
    return None


class _Snapshot:
    """The files of all disks, and the descriptors that are open on them. Creating it releases their locks.

    Each file gets a second link outside the disks, since open descriptors and the tables in `disks` need its inode.
    """

    def __init__(self) -> None:
        self._links = f"{disks.directory}-links"
        self._entries = list(_walk(disks.directory))
        self._open_files = list(_open_files())
        real.mkdir(self._links)
        files = {each.status.st_ino: each.path for each in self._entries if not S_ISDIR(each.status.st_mode)}
        for inode, path in files.items():
            real.link(path, f"{self._links}/{inode}", follow_symlinks=False)
        for each in self._open_files:
            real_flock(each.descriptor, fcntl.LOCK_UN)
            real.close(real.dup(each.descriptor))  # closing any descriptor of a file drops SQLite's locks on it

    def put_back(self) -> None:
        """Undo all that has happened to the disks."""
        _clear(disks.directory)
        new_inodes = {}
        for each in self._entries:
            if S_ISDIR(each.status.st_mode):
                real.mkdir(each.path)
                new_inodes[each.status.st_ino] = real.stat(each.path).st_ino
            else:
                real.link(f"{self._links}/{each.status.st_ino}", each.path, follow_symlinks=False)
            if not S_ISLNK(each.status.st_mode):
                real.chmod(each.path, S_IMODE(each.status.st_mode))
            if each.content is not None and _read(each.path) != each.content:
                with real_open(each.path, "wb") as file:
                    file.write(each.content)
        _renumber(new_inodes)
        _clear(self._links)
        real.rmdir(self._links)

    def reopen(self) -> None:
        """Give this process its own position in each open file, which a fork shares, and take the locks again."""
        for each in self._open_files:
            flags = fcntl.fcntl(each.descriptor, fcntl.F_GETFL) & ~os.O_NOFOLLOW
            if not S_ISDIR(real.fstat(each.descriptor).st_mode):
                new = real.open(f"/proc/self/fd/{each.descriptor}", flags)
                real.lseek(new, real.lseek(each.descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
            elif real.access(each.path, os.F_OK):
                new = real.open(each.path, flags)
            else:  # a killed process has it open, and it was deleted
                continue
            real.dup2(new, each.descriptor)
            real.close(new)
            if each.lock is not None:
                real_flock(each.descriptor, each.lock | fcntl.LOCK_NB)


def _renumber(new_inodes: dict[int, int]) -> None:
    """Move the records of directories to their new inodes, which may be the former ones of other directories."""
    tables: list[dict[int, int] | dict[int, float]] = [disks.modified, disks.written, disks.created, disks.withheld]
    for table in tables:
        moved = {new: table.pop(old) for old, new in new_inodes.items() if old in table}
        table.update(moved)  # type: ignore[arg-type]
    disks.former = {new: {old, *disks.former.get(old, ())} for old, new in new_inodes.items()}


def _read(path: str) -> bytes:
    with real_open(path, "rb") as file:
        return bytes(file.read())


def _walk(directory: str) -> Iterator[_Entry]:
    """Yield everything below a directory, each directory before its content."""
    for name in real.listdir(directory):
        path = f"{directory}/{name}"
        status = real.lstat(path)
        yield _Entry(path, status, _read(path) if S_ISREG(status.st_mode) else None)
        if S_ISDIR(status.st_mode):
            yield from _walk(path)


def _open_files() -> Iterator[_OpenFile]:
    for name in real.listdir("/proc/self/fd"):
        try:
            path = real.readlink(f"/proc/self/fd/{name}")
        except FileNotFoundError:  # that of the listing itself
            continue
        if path.startswith(f"{disks.directory}/"):
            lock = _LOCK.search(_read(f"/proc/self/fdinfo/{name}"))
            yield _OpenFile(int(name), path, _LOCK_OPERATIONS[lock[1]] if lock else None)


def _clear(directory: str) -> None:
    for entry in list(real.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            _clear(entry.path)
            real.rmdir(entry.path)
        else:
            real.unlink(entry.path)
