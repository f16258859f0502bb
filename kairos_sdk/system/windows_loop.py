"""An event loop for Windows with both `add_reader` and child processes. Each of asyncio's two loops lacks one of them.

Windows can `select` only sockets, so a thread copies between each pipe of a child and a socket pair.
"""

from __future__ import annotations

import asyncio
import signal
import socket
import subprocess
import threading
from asyncio.base_subprocess import BaseSubprocessTransport
from contextlib import suppress
from typing import IO, Any

_PIECE = 1 << 16


class WindowsLoop(asyncio.SelectorEventLoop):
    """The selector loop, with child processes. Create it in the main thread."""

    def __init__(self) -> None:
        super().__init__()
        signal.set_wakeup_fd(self._csock.fileno())  # type: ignore[attr-defined]  # Ctrl-C does not interrupt select

    def close(self) -> None:
        signal.set_wakeup_fd(-1)
        super().close()

    async def _make_subprocess_transport(self, *arguments: Any, **options: Any) -> _Child:
        connected = self.create_future()
        options["waiter"] = connected
        child = _Child(self, *arguments, **options)
        try:
            await connected
        except BaseException:
            child.close()
            raise
        finally:
            threading.Thread(target=child.wait_for_exit, daemon=True).start()
        return child

    def _make_read_pipe_transport(self, pipe: IO[bytes], protocol: Any, waiter: Any) -> Any:
        ours, theirs = socket.socketpair()
        threading.Thread(target=_copy_output, args=(pipe, theirs), daemon=True).start()
        return self._make_socket_transport(ours, protocol, waiter)  # type: ignore[attr-defined]

    def _make_write_pipe_transport(self, pipe: IO[bytes], protocol: Any, waiter: Any) -> Any:
        ours, theirs = socket.socketpair()
        threading.Thread(target=_copy_input, args=(theirs, pipe), daemon=True).start()
        return self._make_socket_transport(ours, protocol, waiter)  # type: ignore[attr-defined]


class _Child(BaseSubprocessTransport):
    _proc: subprocess.Popen[bytes]

    def _start(self, **options: Any) -> None:  # type: ignore[override]
        self._proc = subprocess.Popen(**options)

    def wait_for_exit(self) -> None:
        code = self._proc.wait()
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._report_exit, code)

    def _report_exit(self, code: int) -> None:
        if stdin := self._pipes.get(0):
            stdin.pipe.abort()  # type: ignore[union-attr]  # `Process.wait` waits for all pipes to close
        self._process_exited(code)


def _copy_output(pipe: IO[bytes], target: socket.socket) -> None:
    with suppress(OSError), pipe, target:
        while piece := pipe.read(_PIECE):
            target.sendall(piece)


def _copy_input(source: socket.socket, pipe: IO[bytes]) -> None:
    with suppress(OSError), source, pipe:
        while piece := source.recv(_PIECE):
            with suppress(OSError):  # the child has closed its input
                pipe.write(piece)
