"""Runs many commands through one `ssh` process, where ssh cannot share a login between processes, as on Windows.

A request is the line `SIZE COMMAND`, followed by SIZE bytes of input. The shell ends its answer with a line on both
output streams. The next request is sent only after that, so it does not matter how far `head` reads ahead.
"""

from __future__ import annotations

import asyncio
import re
from asyncio.subprocess import Process
from collections.abc import Iterable
from itertools import chain

from kairos_deploy.processes import MAX_OUTPUT, Output
from kairos_sdk.host.processes import feed

SERVE = (
    "while read -r size command; do "
    'head -c "$size" | { (eval "$command"); code=$?; cat >/dev/null; exit $code; }; '
    'code=$?; echo "kairos-exit:$code"; echo "kairos-exit:$code" >&2; done'
)
"""The loop on the machine. It has no single quote, so that every login shell can pass it to `sh -c`."""

LOST = 255
"""ssh's exit code for its own errors."""

_END = re.compile(rb"kairos-exit:(\d{1,3})\n")
_END_SIZE = len("kairos-exit:255\n")


async def run_in_shell(shell: Process, command: str, stdin: Iterable[bytes], size: int) -> Output:
    """Run a one-line command with `size` bytes of input. If this is cancelled, the shell must not be used again."""
    _, (code, stdout), (_, stderr) = await asyncio.gather(
        feed(shell, chain([f"{size} {command}\n".encode()], stdin)), _answer(shell.stdout), _answer(shell.stderr)
    )
    return Output(code, stdout, stderr)


async def _answer(stream: asyncio.StreamReader | None) -> tuple[int, str]:
    """Return a command's exit code, and the first MAX_OUTPUT bytes that it wrote to a stream."""
    assert stream is not None
    kept = bytearray()
    tail = b""
    while chunk := await stream.read(1 << 16):
        kept += chunk[: MAX_OUTPUT - len(kept)]
        if end := _END.search(tail := tail[-_END_SIZE:] + chunk):
            return int(end[1]), _END.sub(b"", kept).decode(errors="replace")
    return LOST, kept.decode(errors="replace")
