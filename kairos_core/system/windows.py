"""The calls of 64-bit Windows that Python lacks: access control lists and file locks. Raises OSError.

Sources: Microsoft's "Security Descriptor String Format", and the references of the functions used here.
"""

from __future__ import annotations

import ctypes
import errno
import msvcrt
import os
import sys
from ctypes import byref, wintypes
from functools import cache
from pathlib import Path

assert sys.platform == "win32"  # for mypy

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_security = ctypes.WinDLL("advapi32", use_last_error=True)
_CURRENT_PROCESS_TOKEN = wintypes.HANDLE(-4)  # the pseudo handle that GetCurrentProcessToken returns
_TOKEN_USER = 1  # TokenUser in TOKEN_INFORMATION_CLASS
_PROTECTED_DACL = wintypes.DWORD(0x80000004)
_READ = 0x80000000  # GENERIC_READ
_WRITE = 0x40000000  # GENERIC_WRITE
_SHARE_ALL = 7  # FILE_SHARE_READ, FILE_SHARE_WRITE and FILE_SHARE_DELETE
_DISPOSITIONS = {os.O_CREAT | os.O_EXCL: 1, 0: 3, os.O_CREAT: 4}  # CREATE_NEW, OPEN_EXISTING, OPEN_ALWAYS
_FAIL_IMMEDIATELY = 1  # LOCKFILE_FAIL_IMMEDIATELY
_EXCLUSIVE = 2  # LOCKFILE_EXCLUSIVE_LOCK
_LOCK_VIOLATION = 33  # ERROR_LOCK_VIOLATION
_LOCKED_BYTE = 1 << 62  # locks are mandatory on Windows, so lock a byte that nobody reads


def restrict_to_user(path: str | Path) -> None:
    """Replace a file's access control list with one for the current user alone. New files in a directory inherit it."""
    _check(
        _security.SetFileSecurityW(str(path), _PROTECTED_DACL, _only_this_user("OICI" if os.path.isdir(path) else ""))
    )


def open_private(path: str | Path, flags: int) -> int:
    """Open a file as `os.open` does. A new file is private, and an open one can be renamed or deleted."""
    attributes = (ctypes.c_void_p * 3)(24, _only_this_user(""), 0)  # SECURITY_ATTRIBUTES, which has 24 bytes
    access = wintypes.DWORD(_READ | (_WRITE if flags & (os.O_WRONLY | os.O_RDWR) else 0))
    creation = _DISPOSITIONS[flags & (os.O_CREAT | os.O_EXCL)]
    handle = _kernel.CreateFileW(str(path), access, _SHARE_ALL, attributes, creation, 0, None)
    _check(handle != -1)
    descriptor = msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
    if flags & os.O_TRUNC:
        os.ftruncate(descriptor, 0)
    return descriptor


def lock(descriptor: int, *, shared: bool, wait: bool) -> None:
    """Lock a file as flock(2) does."""
    overlapped = (ctypes.c_uint64 * 4)(0, 0, _LOCKED_BYTE, 0)  # OVERLAPPED
    flags = (0 if shared else _EXCLUSIVE) | (0 if wait else _FAIL_IMMEDIATELY)
    is_locked = _kernel.LockFileEx(wintypes.HANDLE(msvcrt.get_osfhandle(descriptor)), flags, 0, 1, 0, overlapped)
    if not is_locked and ctypes.get_last_error() == _LOCK_VIOLATION:
        raise BlockingIOError(errno.EAGAIN, "The file is locked")
    _check(is_locked)


@cache
def _only_this_user(inheritance: str) -> ctypes.c_void_p:
    """Return a security descriptor that gives the current user full access, and inherits nothing."""
    user = (ctypes.c_void_p * 32)()  # TOKEN_USER, then its SID
    size = wintypes.DWORD()
    text = wintypes.LPWSTR()
    _check(_security.GetTokenInformation(_CURRENT_PROCESS_TOKEN, _TOKEN_USER, user, ctypes.sizeof(user), byref(size)))
    _check(_security.ConvertSidToStringSidW(ctypes.c_void_p(user[0]), byref(text)))
    descriptor = ctypes.c_void_p()
    rules = f"D:P(A;{inheritance};FA;;;{text.value})"
    _check(_security.ConvertStringSecurityDescriptorToSecurityDescriptorW(rules, 1, byref(descriptor), None))
    return descriptor


def _check(result: int) -> None:
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
