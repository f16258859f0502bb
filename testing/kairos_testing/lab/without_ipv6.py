"""Makes `socket(AF_INET6)` fail for a process and its children, as a kernel with `ipv6.disable=1` does.

As a script, it runs the command in its arguments that way. It imports only the standard library, so it starts quickly.
Sources: seccomp(2), linux/filter.h and linux/seccomp.h.
"""

from __future__ import annotations

import ctypes
import errno
import os
import signal
import struct
import sys

PREFIX = (sys.executable, "-IS", __file__)
"""The prefix that runs a command without IPv6 sockets."""

SOCKET_CALLS = {"x86_64": 41, "aarch64": 198, "riscv64": 198}
"""The number of the system call socket(2), by architecture."""

_AF_INET6 = 10
_PR_SET_SECCOMP = 22
_PR_SET_NO_NEW_PRIVS = 38
_SECCOMP_MODE_FILTER = 2

_LOAD = 0x20  # BPF_LD | BPF_W | BPF_ABS
_JUMP_IF_EQUAL = 0x15  # BPF_JMP | BPF_JEQ | BPF_K
_RETURN = 0x06  # BPF_RET | BPF_K
_FAIL = 0x00050000  # SECCOMP_RET_ERRNO
_ALLOW = 0x7FFF0000  # SECCOMP_RET_ALLOW

# Offsets in struct seccomp_data.
_CALL = 0
_FIRST_ARGUMENT = 16


def refuse_ipv6_sockets() -> None:
    """Install the seccomp filter in the calling thread. It cannot be removed. Raises OSError."""
    steps = (
        (_LOAD, 0, 0, _CALL),
        (_JUMP_IF_EQUAL, 0, 3, SOCKET_CALLS[os.uname().machine]),
        (_LOAD, 0, 0, _FIRST_ARGUMENT),
        (_JUMP_IF_EQUAL, 0, 1, _AF_INET6),
        (_RETURN, 0, 0, _FAIL | errno.EAFNOSUPPORT),
        (_RETURN, 0, 0, _ALLOW),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    if os.geteuid() != 0:  # only root may do without this flag, which would break sudo
        libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    if libc.prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


if __name__ == "__main__":
    refuse_ipv6_sockets()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
