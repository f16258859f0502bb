"""Runs one `kairos` command as a child process for the dashboard, and turns its output into events."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import shlex
import signal
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

from kairos_app.api.sse import encode_event
from kairos_app.cli.output import printable
from kairos_sdk.host.processes import child_process

logger = logging.getLogger(__name__)

MAX_RUNNING = 8
"""Commands that run at the same time."""

MAX_LINE = 1 << 20
"""Bytes that are shown of one line. The limit is high because a plan may list all machines in one line."""

MAX_OUTPUT = 16 << 20
"""Bytes that are shown of a command's whole output."""

TIME_LIMIT = 7200.0
"""Seconds after which a command is interrupted."""

STOP_TIMEOUT = 5.0
"""Seconds after which an interrupted command is killed."""

_QUESTION = b"[y/N]:"  # the end of the prompt of click.confirm


class CommandRun:
    """One run of `kairos` against the API socket of this process.

    With `plan`, the command's question is answered with yes only if the SHA-256 of its earlier output equals `plan`.
    """

    def __init__(self, arguments: Sequence[str], socket: Path, *, is_read_only: bool, plan: str | None = None) -> None:
        self._arguments = arguments
        self._socket = socket
        self._is_read_only = is_read_only
        self._plan = plan
        self._events: asyncio.Queue[dict[str, Any]] = asyncio.Queue(4)
        self._digest = hashlib.sha256()
        self._size = 0
        self._has_reader = True

    async def events(self, running: set[asyncio.Task[None]]) -> AsyncIterator[bytes]:
        """Start the command, and yield its server-sent events. `running` holds the task of each running command."""
        if len(running) >= MAX_RUNNING:
            yield _event({"lines": [f"The dashboard already runs {MAX_RUNNING} commands. Close a log, and try again."]})
            yield _event({"exit": 1})
            return
        task = asyncio.create_task(self._run())
        running.add(task)
        task.add_done_callback(running.discard)
        event: dict[str, Any] = {}
        try:
            while "exit" not in event:
                yield _event(event := await self._events.get())
        finally:
            self._has_reader = False
            while not self._events.empty():
                self._events.get_nowait()
            if self._is_read_only:
                task.cancel()

    async def _run(self) -> None:
        command = shlex.join(["kairos", *self._arguments])
        code = 1
        logger.info("the dashboard runs: %s", command)
        await self._emit({"command": command})
        try:
            async with asyncio.timeout(TIME_LIMIT):
                code = await self._complete()
        except TimeoutError:
            await self._emit({"lines": [f"The command was stopped after {TIME_LIMIT / 60:.0f} min."]})
        except OSError as error:
            await self._emit({"lines": [f"Cannot run the command: {error.strerror}."]})
        await self._emit({"exit": code, "plan": self._digest.hexdigest()})

    async def _complete(self) -> int:
        # In a new session, the command has no terminal on which ssh or sudo could ask for a password.
        async with child_process(
            *(sys.executable, "-P", "-u", "-m", "kairos_app.cli", *self._arguments),
            group=True,
            grace=STOP_TIMEOUT,
            stop=signal.SIGINT,  # as Ctrl-C does, so that the command can clean up
            stdin=PIPE,
            stdout=PIPE,
            stderr=STDOUT,
            env={**os.environ, "KAIROS_API": f"unix://{self._socket}", "PYTHONIOENCODING": "utf-8"},
        ) as process:
            await self._read(process)
            return await process.wait()

    async def _read(self, process: Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        rest = b""
        plan = self._plan
        if plan is None:
            process.stdin.close()
        while chunk := await process.stdout.read(1 << 16):
            *lines, rest = (rest + chunk).replace(b"\r\n", b"\n").split(b"\n")
            rest = rest[:MAX_LINE]
            await self._show(lines)
            if plan is not None and rest.rstrip().endswith(_QUESTION):
                if plan == self._digest.hexdigest():
                    process.stdin.write(b"y\n")
                else:
                    process.stdin.write(b"n\n")
                    await self._show([b"The plan differs from the plan that you confirmed. Review the new plan."])
                process.stdin.close()
                rest = b""
                plan = None
        await self._show([rest] if rest.strip() else [])

    async def _show(self, lines: Sequence[bytes]) -> None:
        if not lines or self._size > MAX_OUTPUT:
            return
        for line in lines:
            self._digest.update(line + b"\n")
            self._size += len(line) + 1
        texts = [printable(line[:MAX_LINE].decode(errors="replace").expandtabs()) for line in lines]
        if self._size > MAX_OUTPUT:
            texts.append(f"The output is larger than {MAX_OUTPUT >> 20} MiB, so the rest is not shown.")
        await self._emit({"lines": texts})

    async def _emit(self, event: dict[str, Any]) -> None:
        if self._has_reader:
            await self._events.put(event)


def _event(event: dict[str, Any]) -> bytes:
    return encode_event("action", event)
