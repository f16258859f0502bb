"""Runs one `kairos` command as a child process for the dashboard, and reads its output."""

from __future__ import annotations

import hashlib
import logging
import os
import re
import secrets
import shlex
import signal
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import Callable, Sequence
from pathlib import Path

from kairos_app.cli.output import printable
from kairos_app.cli.progress import MARK_VARIABLE
from kairos_sdk.host.processes import child_process
from kairos_sdk.text import without_ages

logger = logging.getLogger(__name__)

MAX_LINE = 1 << 20
"""Bytes that are shown of one line. The limit is high because a plan may list all machines in one line."""

MAX_OUTPUT = 16 << 20
"""Bytes that are shown of a command's whole output."""

STOP_TIMEOUT = 5.0
"""Seconds after which an interrupted command is killed."""

_QUESTION = b"[y/N]:"  # the end of the prompt of click.confirm
_UNANSWERED = re.compile(rb" \[[yY]/[nN]\]: *$")  # a page offers no way to answer


class CommandRun:
    """One run of `kairos` against the API socket of this process. `show` receives the lines of its output."""

    def __init__(self, arguments: Sequence[str], socket: Path, show: Callable[[list[str]], None]) -> None:
        self.command = shlex.join(["kairos", *arguments])
        self.has_declined = False
        """True if the command has asked to confirm another plan than the expected one."""
        self._arguments = arguments
        self._socket = socket
        self._show = show
        self._mark = secrets.token_hex(8)  # random, so that text from a peer cannot pass for progress
        self._digest = hashlib.sha256()
        self._size = 0

    @property
    def plan(self) -> str:
        """The SHA-256 of the output so far, without progress and ages. Those differ between two runs of one plan."""
        return self._digest.hexdigest()

    async def complete(self, plan: str | None = None) -> int:
        """Run the command, and return its exit code. Raises OSError.

        With `plan`, its question is answered with yes only if it has printed that plan.
        """
        logger.info("the dashboard runs: %s", self.command)
        variables = {"KAIROS_API": f"unix://{self._socket}", "PYTHONIOENCODING": "utf-8", MARK_VARIABLE: self._mark}
        # In a new session, the command has no terminal on which ssh or sudo could ask for a password.
        async with child_process(
            *(sys.executable, "-P", "-u", "-m", "kairos_app.cli", *self._arguments),
            group=True,
            grace=STOP_TIMEOUT,
            stop=signal.SIGINT,  # as Ctrl-C does, so that the command can clean up
            stdin=PIPE,
            stdout=PIPE,
            stderr=STDOUT,
            env={**os.environ, **variables},
        ) as process:
            await self._read(process, plan)
            return await process.wait()

    async def _read(self, process: Process, plan: str | None) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        rest = b""
        if plan is None:
            process.stdin.close()
        while chunk := await process.stdout.read(1 << 16):
            *lines, rest = (rest + chunk).replace(b"\r\n", b"\n").split(b"\n")
            rest = rest[:MAX_LINE]
            self._add(lines)
            if plan is not None and rest.rstrip().endswith(_QUESTION):
                self.has_declined = plan != self.plan
                process.stdin.write(b"n\n" if self.has_declined else b"y\n")
                process.stdin.close()
                rest = b""
                plan = None
        self._add([rest] if rest.strip() else [])

    def _add(self, lines: Sequence[bytes]) -> None:
        if not lines or self._size > MAX_OUTPUT:
            return
        self._size += sum(len(line) + 1 for line in lines)
        lines = [_UNANSWERED.sub(b"", line) for line in lines]
        texts = [printable(line[:MAX_LINE].decode(errors="replace").expandtabs()) for line in lines]
        for text in texts:
            if self._mark not in text:
                self._digest.update(f"{without_ages(text)}\n".encode())
        if self._size > MAX_OUTPUT:
            texts.append(f"The output is larger than {MAX_OUTPUT >> 20} MiB, so the rest is not shown.")
        self._show([text.replace(self._mark, "") for text in texts])
