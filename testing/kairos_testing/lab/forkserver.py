"""The process behind `ForkServer`. It imports the commands once, then forks to run each command on a lab machine.

An agent's imports take a second of CPU time, far more than the rest of its startup. Each request carries the
descriptors of stdout, stderr and a pipe. The server writes to the pipe the new pid, as seen from outside the lab, and
later the exit code (negative: killed by that signal).
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import json
import os
import signal
import socket
import sys
import traceback
from collections.abc import Sequence
from contextlib import suppress
from glob import glob
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

from kairos_testing.lab.forks import Order
from kairos_testing.lab.namespaces import CGROUP_V2, CGROUPS_V1
from kairos_testing.lab.without_ipv6 import refuse_ipv6_sockets

_PR_SET_PDEATHSIG = 1  # linux/prctl.h

MAX_ORDER = 1 << 17
"""The maximum size of a request in bytes, including arguments and environment."""


def serve(orders: socket.socket, preload: Sequence[str]) -> None:
    """Call the `preload` functions (`package.module:function`), then fork for each request until the socket closes."""
    for name in preload:
        _found(name)()
    gc.collect()
    gc.freeze()  # the collector must not touch memory that all forks share
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps children; the pipe reports the exit code
    while True:
        message, descriptors, _, _ = socket.recv_fds(orders, MAX_ORDER, 3)
        if not message:
            return
        if os.fork() == 0:
            orders.close()
            _keep(Order(**json.loads(message)), *descriptors)
        for descriptor in descriptors:
            os.close(descriptor)


def _die_with_parent() -> None:
    """Make the kernel kill this process when its parent, the server, exits. See PR_SET_PDEATHSIG in prctl(2)."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def _keep(order: Order, stdout: int, stderr: int, told: int) -> NoReturn:
    """Start the command in its namespaces, and report its exit code.

    The command runs in a child process, because a new PID namespace applies only to children.
    """
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    _die_with_parent()
    try:
        os.setsid()
        if not order.has_ipv6:
            refuse_ipv6_sockets()
        _enter(order.namespaces)
        pid = os.fork()
        if pid == 0:
            _die_with_parent()
            os.close(told)
            _become(order, stdout, stderr)
        os.write(told, b"%d\n" % pid)
        os.write(told, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    except BaseException:
        with suppress(OSError):  # the client has closed the pipe
            os.write(stderr, traceback.format_exc().encode())
    os._exit(0)


def _enter(namespaces: Sequence[str]) -> None:
    """Enter namespaces with setns(2). All files are opened first, since entering a namespace can hide /proc entries."""
    libc = ctypes.CDLL(None, use_errno=True)
    descriptors = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in namespaces]
    for path, descriptor in zip(namespaces, descriptors, strict=True):
        if path.endswith("/cgroup"):  # join the cgroup before its namespace, see JOIN_CGROUP
            for file in glob(CGROUP_V2) or glob(CGROUPS_V1):
                Path(file).write_text("0")
        if libc.setns(descriptor, 0):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), path)
        os.close(descriptor)
    os.chdir("/")


def _become(order: Order, stdout: int, stderr: int) -> NoReturn:
    """Run the program in this process, as a new interpreter would."""
    code = 1
    try:
        for descriptor, standard in ((stdout, 1), (stderr, 2)):
            os.dup2(descriptor, standard)
            os.close(descriptor)
        os.environ.clear()
        os.environ.update(order.environment)
        sys.argv = [*order.argv]
        sys.orig_argv = [sys.executable, *order.argv]
        _show(sys.orig_argv)
        code = _outcome(order.entry)
        atexit._run_exitfuncs()
        sys.stdout.flush()
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


def _show(argv: Sequence[str]) -> None:
    """Set the command line that /proc shows for this process.

    This overwrites the long arguments that the process inherited from the fork server.
    """
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = (int(field) for field in fields[45:47])  # arg_start and arg_end, see proc(5)
    words = b"".join(os.fsencode(word) + b"\0" for word in argv)[: end - start - 1]
    ctypes.memmove(start, words.ljust(end - start, b"\0"), end - start)


def _outcome(entry: str) -> int:
    """Call a function, and return the exit code that `sys.exit(function())` would produce."""
    try:
        result = _found(entry)()
    except SystemExit as end:
        result = end.code
    if isinstance(result, str):
        print(result, file=sys.stderr)
        return 1
    return int(result or 0)


def _found(name: str) -> Any:
    module, _, function = name.partition(":")
    return getattr(import_module(module), function)


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:-1])
