"""Gives each computer its own root directory, with virtual modification times and a disk that can be full.

The files are real, below one temporary directory. All processes see that directory as /lab.
"""

from __future__ import annotations

import builtins
import errno
import io
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from stat import S_IMODE, S_ISDIR, S_ISREG
from types import SimpleNamespace
from typing import Any, Self

from kairos_testing.virtual.system import descriptors
from kairos_testing.virtual.system.clocks import wall
from kairos_testing.virtual.system.kernel import EPOCH, kernel, os_error, replace

LAB = "/lab"

_SCRATCH = "/.tmp"
"""Where the scenario has its temporary files. In the real /tmp, two runs would choose the same names."""

_BLOCK = 4096
_BLOCKS = 25_000_000  # 100 GB
_FREE_BLOCKS = 20_000_000

real = SimpleNamespace(**vars(os))
"""The module `os` as it was."""

real_open: Callable[..., Any] = io.open


@dataclass(slots=True)
class _Disks:
    directory: str = "\0"
    shared: tuple[str, ...] = ()
    modified: dict[int, int] = field(default_factory=dict)  # nanoseconds, by inode
    written: dict[int, float] = field(default_factory=dict)  # Unix times that `utime` does not change, by inode
    created: dict[int, int] = field(default_factory=dict)  # nanoseconds, by the inode of a directory
    withheld: dict[int, int] = field(default_factory=dict)  # permissions that only the real file has, by inode
    former: dict[int, set[int]] = field(default_factory=dict)  # earlier inodes of a directory that a fork has put back
    on_close: dict[int, Callable[[], None]] = field(default_factory=dict)  # by descriptor


disks = _Disks()


def use(directory: str, shared: Sequence[str]) -> None:
    """Keep all disks in a real directory. Every computer also sees the real paths that begin as those in `shared`."""
    disks.directory = directory
    disks.shared = (directory, "/proc/self/fd/", os.devnull, *shared)
    real.mkdir(directory + _SCRATCH)


def resolve(path: Any) -> Any:
    """Return the real path for a path of the running process. A descriptor stays as it is."""
    if kernel.thread is None or isinstance(path, int):
        return path
    text = os.fsdecode(path)
    if text.startswith(f"{LAB}/") or text == LAB:
        return disks.directory + text[len(LAB) :]
    root = kernel.process.computer.root
    if not root or not text or text.startswith(disks.shared):  # an empty path names nothing
        return text
    if text == "/proc/self/stat":
        return f"{root}/proc/{kernel.process.pid}/stat"
    if ".." in text and os.path.normpath(text.lstrip("/")).partition("/")[0] == "..":
        text = os.path.normpath("/" + text.lstrip("/"))  # the root directory is its own parent
    return root + (text if text.startswith("/") else f"/{text}")


def unresolve(path: Any) -> Any:
    """Return the path by which the running process knows a real one."""
    if not isinstance(path, str) or not path.startswith(disks.directory):
        return path
    root = kernel.process.computer.root
    if root and path.startswith(root):
        return path[len(root) :] or "/"
    return LAB + path[len(disks.directory) :]


def _call(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    """Call a real function. Its error names the paths that the process knows."""
    try:
        return function(*arguments, **keywords)
    except OSError as error:
        if error.filename is not None:
            error.filename = unresolve(error.filename)
        if error.filename2 is not None:
            error.filename2 = unresolve(error.filename2)
        raise


def _located(path: Any, directory: int | None) -> Any:
    """Return the real path for a path that may be relative to an open directory."""
    if directory is None or os.path.isabs(path):
        return resolve(path)
    return f"/proc/self/fd/{directory}/{os.fsdecode(path)}"


def _touch(status: os.stat_result) -> None:
    # Like Linux since 6.13, and unlike the virtual clock, two changes never have the same time.
    now = int(wall() * 1e9)
    last = disks.modified.get(status.st_ino, 0)
    disks.modified[status.st_ino] = last + 1 if 0 <= last - now < 1000 else now
    disks.written[status.st_ino] = wall()


def _touch_parent(path: str) -> None:
    _touch(real.stat(os.path.dirname(path.rstrip("/")) or "."))


def _keep_accessible(path: str | int) -> None:
    """Let the real user read and write a file whatever its new mode is, as the simulated root can."""
    status = real.stat(path)
    missing = (0o700 if S_ISDIR(status.st_mode) else 0o600) & ~status.st_mode
    if missing:
        disks.withheld[status.st_ino] = missing
        real.chmod(path, S_IMODE(status.st_mode) | missing)
    else:
        disks.withheld.pop(status.st_ino, None)


def _adopt(path: str | int) -> None:
    """Begin the records of a new file. Some file systems give it the inode of a deleted one."""
    inode = real.stat(path).st_ino
    disks.modified.pop(inode, None)
    disks.created.pop(inode, None)
    _keep_accessible(path)


def _change_mode(path: Any, mode: int, **keywords: Any) -> None:
    real.chmod(path, mode, **keywords)
    _keep_accessible(path)


def _virtual(status: os.stat_result) -> os.stat_result:
    """Return a file's status with the virtual time of its last change, and root as its owner."""
    nanoseconds = disks.modified.get(status.st_ino, int(EPOCH * 1e9))
    seconds = nanoseconds / 1e9
    mode = status.st_mode
    if S_ISREG(mode) or S_ISDIR(mode):
        mode &= ~disks.withheld.get(status.st_ino, 0)
    size = _BLOCK if S_ISDIR(mode) else status.st_size  # each real file system counts in its own way
    sectors = (size + _BLOCK - 1) // _BLOCK * (_BLOCK // 512)
    numbers = (mode, status.st_ino, status.st_dev, status.st_nlink, 0, 0, size, *[int(seconds)] * 3)
    return os.stat_result((*numbers, *[seconds] * 3, *[nanoseconds] * 3, _BLOCK, sectors, status.st_rdev))


def _check_space(path: Any) -> None:
    computer = kernel.process.computer
    if computer.full and str(path).removeprefix(computer.root).startswith(computer.full):
        raise os_error(errno.ENOSPC, unresolve(path))


def _reading(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(path: Any = ".", *arguments: Any, dir_fd: int | None = None, **keywords: Any) -> Any:
        return _call(function, _located(path, dir_fd), *arguments, **keywords)

    return call


def _changing_directory(function: Callable[..., Any]) -> Callable[..., None]:
    def call(path: Any, *arguments: Any, dir_fd: int | None = None, **keywords: Any) -> None:
        path = _located(path, dir_fd)
        _call(function, path, *arguments, **keywords)
        _touch_parent(path)

    return call


def _with_two_paths(function: Callable[..., Any]) -> Callable[..., None]:
    def call(source: Any, target: Any, src_dir_fd: Any = None, dst_dir_fd: Any = None, **keywords: Any) -> None:
        source = _located(source, src_dir_fd)
        target = _located(target, dst_dir_fd)
        _call(function, source, target, **keywords)
        _touch_parent(source)
        _touch_parent(target)

    return call


def _make_directory(path: str, mode: int = 0o777) -> None:
    real.mkdir(path, mode)
    _adopt(path)
    status = real.stat(path)
    _touch(status)
    disks.created[status.st_ino] = disks.modified[status.st_ino]


def _symlink(target: Any, link: Any, *_: Any, dir_fd: int | None = None, **__: Any) -> None:
    link = _located(link, dir_fd)
    _call(real.symlink, resolve(target) if os.path.isabs(target) else target, link)
    _touch_parent(link)


def _open_descriptor(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    path = _located(path, dir_fd)
    is_new = bool(flags & os.O_CREAT) and not real.access(path, os.F_OK)
    if is_new or flags & os.O_TRUNC:
        _check_space(path)
    descriptor: int = _call(real.open, path, flags, mode)
    if is_new:
        _adopt(descriptor)
    if is_new or flags & (os.O_WRONLY | os.O_RDWR):
        _touch(real.fstat(descriptor))
    if is_new:
        _touch_parent(path)
    return descriptor


def _opener(path: str, flags: int) -> int:
    return _open_descriptor(path, flags, 0o666)


def _open(  # noqa: PLR0913, PLR0917 - those of `open`
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Any = None,
) -> Any:
    if not isinstance(file, int) or file not in descriptors.table:
        return real_open(file, mode, buffering, encoding, errors, newline, closefd, opener or _opener)
    pipe = descriptors.PipeFile(descriptors.table[file])
    return io.BufferedReader(pipe) if pipe.readable() else io.BufferedWriter(pipe)


class _FileIO(io.FileIO):
    def __init__(self, file: Any, mode: str = "r", closefd: bool = True, opener: Any = None) -> None:
        super().__init__(file, mode, closefd, opener or _opener)


def _close(descriptor: int) -> None:
    if simulated := descriptors.table.get(descriptor):
        simulated.release()
        return
    if on_close := disks.on_close.get(descriptor):
        on_close()
    real.close(descriptor)


def _utime(path: Any, times: Any = None, *, ns: Any = None, **keywords: Any) -> None:
    seconds = times[1] if times else wall()
    disks.modified[os.stat(path, **keywords).st_ino] = ns[1] if ns else int(seconds * 1e9)


def _statvfs(path: Any) -> os.statvfs_result:
    os.stat(path)
    free = 0 if str(path).startswith(kernel.process.computer.full) else _FREE_BLOCKS
    return os.statvfs_result((_BLOCK, _BLOCK, _BLOCKS, free, free, 1_000_000, 900_000, 900_000, 0, 255))


class _Entry:
    """An `os.DirEntry` with the path that the process knows."""

    def __init__(self, entry: os.DirEntry[str], directory: str) -> None:
        self._entry = entry
        self.name = entry.name
        self.path = os.path.join(directory, entry.name)

    def __fspath__(self) -> str:
        return self.path

    def __getattr__(self, name: str) -> Any:
        return getattr(self._entry, name)

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return _virtual(_call(self._entry.stat, follow_symlinks=follow_symlinks))


class _Listing(Iterator[_Entry]):
    """`os.scandir`, in the order of the names."""

    def __init__(self, path: Any = ".") -> None:
        directory = "" if isinstance(path, int) else os.fsdecode(path)
        with _call(real.scandir, resolve(path)) as entries:
            self._entries = iter([_Entry(each, directory) for each in sorted(entries, key=lambda each: each.name)])

    def __next__(self) -> _Entry:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def close(self, *_: object) -> None:
        pass

    __exit__ = close


def _nothing(*_: Any, **__: Any) -> None:
    pass


def remove_tree(path: str) -> None:
    """Delete a directory, given by its real path, if it exists."""
    shutil.rmtree(path, ignore_errors=True)


def _samestat(now: os.stat_result, earlier: os.stat_result) -> bool:
    return earlier.st_ino in {now.st_ino, *disks.former.get(now.st_ino, ())}


def install() -> None:
    replace(os.path, samestat=_samestat)
    for name in ("access", "truncate", "listxattr", "getxattr", "setxattr", "removexattr"):
        setattr(os, name, _reading(getattr(real, name)))
    for name in ("mkfifo", "mknod", "remove", "rmdir", "unlink"):
        setattr(os, name, _changing_directory(getattr(real, name)))
    for name in ("rename", "replace", "link"):
        setattr(os, name, _with_two_paths(getattr(real, name)))
    for name in ("chown", "fchown", "lchown"):
        setattr(os, name, _nothing)
    stat, lstat, listdir, readlink = map(_reading, (real.stat, real.lstat, real.listdir, real.readlink))
    replace(
        os,
        stat=lambda *arguments, **keywords: _virtual(stat(*arguments, **keywords)),
        lstat=lambda *arguments, **keywords: _virtual(lstat(*arguments, **keywords)),
        fstat=lambda descriptor: _virtual(real.fstat(descriptor)),
        listdir=lambda path=".": sorted(listdir(path)),
        readlink=lambda path, **keywords: unresolve(readlink(path, **keywords)),
        scandir=_Listing,
        mkdir=_changing_directory(_make_directory),
        chmod=_reading(_change_mode),
        fchmod=_change_mode,
        symlink=_symlink,
        open=_open_descriptor,
        close=_close,
        utime=_utime,
        statvfs=_statvfs,
        getcwd=lambda: "/",
    )
    replace(tempfile, gettempdir=lambda: "/tmp" if kernel.process.computer.root else LAB + _SCRATCH)
    replace(io, open=_open, FileIO=_FileIO)
    replace(builtins, open=_open)
