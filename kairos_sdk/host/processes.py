"""Runs child processes that do not outlive their caller, even if the caller is cancelled."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Any

from kairos_core.host.threads import uninterrupted
from kairos_sdk.host.oom_score import default_oom_score

KILL_TIMEOUT = 30.0
"""Seconds to wait for a killed process. One that takes longer is blocked in the kernel."""

_KILL = getattr(signal, "SIGKILL", signal.SIGTERM)


@asynccontextmanager
async def child_process(
    *command: str | os.PathLike[str],
    group: bool = False,
    grace: float = 0.0,
    stop: int = signal.SIGTERM,
    **options: Any,
) -> AsyncIterator[Process]:
    """Start a program. When the block ends, for any reason, end the program, reap it, and close its pipes.

    With `grace`, the program first gets the signal `stop`, and that many seconds to exit before SIGKILL. With `group`,
    it runs in a new session without a terminal, and the signals reach its whole process group. `options` are those of
    `asyncio.create_subprocess_exec`. Raises OSError if the program cannot be started.
    """
    options.setdefault("start_new_session", group)
    # If the start itself is cancelled, asyncio kills only the direct child, and does not tell us its pid.
    starting = asyncio.create_task(_start(*command, **options))
    _repeat_cancellation(starting)
    try:
        yield await asyncio.shield(starting)
    finally:
        ending = asyncio.create_task(_end(starting, group, grace, stop))
        try:
            await uninterrupted(ending)
        finally:
            if ending.cancelled():  # the shutdown of the event loop cancels every task, but only once
                await uninterrupted(_end(starting, group, grace, stop))


async def run_process(
    *command: str,
    timeout: float | None,
    stdin: Iterable[bytes] | None = None,
    limit: int = sys.maxsize,
    **options: Any,
) -> tuple[int, str, str]:
    """Run a program until it exits, and return its exit code, stdout and stderr, of which `limit` bytes each are kept.

    It is killed after `timeout` seconds, or when the caller is cancelled. `options` are those of `child_process`.
    Raises TimeoutError, and OSError if it cannot be started. Neither quotes an argument, the input or the output.
    """
    options = {"stdin": DEVNULL if stdin is None else PIPE, "stdout": PIPE, "stderr": PIPE, **options}
    async with child_process(*command, **options) as process, asyncio.timeout(timeout):

        async def send() -> None:
            if process.stdin is not None:
                await feed(process, stdin or ())
                process.stdin.close()

        _, output, errors = await asyncio.gather(
            send(), read_output(process.stdout, limit), read_output(process.stderr, limit)
        )
        return await process.wait(), output, errors


async def read_output(pipe: asyncio.StreamReader | None, limit: int) -> str:
    """Read a pipe to its end, and return the first `limit` bytes as text. Without a pipe, the text is empty."""
    kept = bytearray()
    while pipe is not None and (chunk := await pipe.read(1 << 16)):
        kept += chunk[: limit - len(kept)]
    return kept.decode(errors="replace")


async def feed(process: Process, chunks: Iterable[bytes]) -> None:
    """Write to a program's standard input, and leave it open."""
    assert process.stdin is not None
    with suppress(ConnectionError):  # the program has exited, and its error output says why
        for chunk in chunks:
            process.stdin.write(chunk)
            await process.stdin.drain()


async def _start(*command: str | os.PathLike[str], **options: Any) -> Process:
    with default_oom_score():
        return await asyncio.create_subprocess_exec(*command, **options)


def _repeat_cancellation(starting: asyncio.Task[Process]) -> None:
    """Watch the start of a process, and cancel it again if the shutdown of the event loop has cancelled it.

    The shutdown also cancels asyncio's task that connects the pipes. The start then kills the process, but never learns
    of its exit, so `asyncio.run` never returns: https://github.com/python/cpython/issues/125502
    """
    if starting.cancelling():
        starting.cancel()
    if not starting.done():
        starting.get_loop().call_later(0.1, _repeat_cancellation, starting)


async def _end(starting: Awaitable[Process], group: bool, grace: float, stop: int) -> None:
    try:
        process = await starting
    except Exception:
        return  # nothing was started, and the caller has the error
    try:
        if grace:
            _send(process, stop, group)
            await _wait_for_exit(process, grace)
    finally:
        _send(process, _KILL, group)
        await _wait_for_exit(process, KILL_TIMEOUT)
        # Closing the transport any earlier could reap the process before asyncio does, which then logs a warning.
        process._transport.close()  # type: ignore[attr-defined]


def _send(process: Process, number: int, group: bool) -> None:
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies
        if sys.platform == "win32":  # it has no signal that a program could handle
            process.kill()
        elif group:
            os.killpg(process.pid, number)
        elif process.returncode is None:
            os.kill(process.pid, number)


async def _wait_for_exit(process: Process, timeout: float) -> None:
    """Wait for a process to exit, and discard its output meanwhile, because a full pipe would block it."""
    if process.returncode is not None:
        return
    readers = [asyncio.create_task(_discard(pipe)) for pipe in (process.stdout, process.stderr) if pipe]
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            while process.returncode is None:  # noqa: ASYNC110 - wait() blocks while a grandchild holds a pipe
                await asyncio.sleep(0.01)
    for reader in readers:
        reader.cancel()
    await asyncio.gather(*readers, return_exceptions=True)


async def _discard(pipe: asyncio.StreamReader) -> None:
    with suppress(RuntimeError):  # a task of the caller still reads it
        while await pipe.read(1 << 16):
            pass
