"""Checks the command after `--`, and runs it as a child process for one cluster."""

from __future__ import annotations

import asyncio
import os
import signal
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress

import click

from kairos_core import ControlError
from kairos_sdk.host.processes import child_process
from kairos_sdk.text import has_login

EXIT_TIME = 10.0
"""Seconds that an interrupted command gets to clean up."""

_SAME_CLUSTER = "it would use the same cluster each time"
_REFUSED = {
    "--cluster": _SAME_CLUSTER,
    "--api": _SAME_CLUSTER,
    "--config": _SAME_CLUSTER,
    "--no-wait": "the next cluster would begin before a problem can show",
}


class Invocation:
    """A `kairos` command with its arguments. The constructor raises click.UsageError."""

    def __init__(self, context: click.Context, words: Sequence[str]) -> None:
        command, depth = _resolve(context.find_root(), words)
        if command is context.command:
            raise click.UsageError("`kairos each` cannot run itself.")
        self._input_start = _input_position()
        self._check(words)
        self._words = list(words)
        self._takes_url = any(each.name == "url" for each in command.params)
        flags = {flag for each in command.params for flag in each.opts}
        # A command without --cluster changes the laptop, to which the user has not agreed.
        if {"--yes", "--cluster"} <= flags and not {"--yes", "-y"} & set(words):
            self._words.insert(depth, "--yes")

    @property
    def shown_words(self) -> list[str]:
        """The command's words, without URLs that may be secret, such as that of `kairos notify add`."""
        return ["URL" if self._is_secret(word) else word for word in self._words]

    @property
    def has_input_file(self) -> bool:
        """Whether each run reads a file as its standard input. /dev/null is none."""
        return self._input_start is not None and stat.S_ISREG(os.fstat(0).st_mode)

    async def run(self, cluster: str) -> int:
        """Run the command with this process's output, and return its exit code. Raises ControlError."""
        # Unlike $KAIROS_CLUSTER, the option overrides $KAIROS_API.
        command = (sys.executable, "-P", "-m", "kairos_app.cli", f"--cluster={cluster}", *self._words)
        try:
            async with child_process(*command, stdin=self._input(), grace=EXIT_TIME, stop=signal.SIGINT) as process:
                return await _wait_for(process)
        except OSError as error:
            raise ControlError(f"cannot start the command: {error.strerror}") from None

    def _check(self, words: Sequence[str]) -> None:
        for word in words:
            flag = word.partition("=")[0]
            if flag in _REFUSED:
                raise click.UsageError(f"omit {flag} from the command: {_REFUSED[flag]}.")
            if word in ("-", "/dev/stdin") and self._input_start is None and not os.isatty(0):
                raise click.UsageError("only one cluster could read a pipe. Save the input, and add: < FILE")

    def _is_secret(self, word: str) -> bool:
        value = word.partition("=")[2] if word.startswith("--") else word
        return "://" in value and (self._takes_url or has_login(value))

    def _input(self) -> int | None:
        """Return a child's standard input, which must be the same for each: the terminal, a whole file, or nothing."""
        if os.isatty(0):
            return None
        if self._input_start is None:
            return asyncio.subprocess.DEVNULL
        os.lseek(0, self._input_start, os.SEEK_SET)
        return None


def _resolve(root: click.Context, words: Sequence[str]) -> tuple[click.Command, int]:
    """Return the command that the first words name, and the number of these words."""
    if not words or words[0] == "kairos" or words[0].startswith("-"):
        raise click.UsageError("expected the name of a command after -- (example: kairos each -- backup create).")
    command = root.command
    depth = 0
    while isinstance(command, click.Group) and depth < len(words) and not words[depth].startswith("-"):
        _, found, _ = command.resolve_command(root, list(words[depth:]))
        assert found is not None
        command = found
        depth += 1
    return command, depth


def _input_position() -> int | None:
    """Return the position in standard input, or None if that is not a file."""
    with suppress(OSError):
        if sys.stdin is not None and sys.stdin.seekable():
            return os.lseek(sys.stdin.fileno(), 0, os.SEEK_CUR)
    return None


async def _wait_for(process: asyncio.subprocess.Process) -> int:
    try:
        return await process.wait()
    except asyncio.CancelledError:
        # A terminal sends Ctrl-C to the child too, and a second signal would interrupt its cleanup.
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), EXIT_TIME)
        raise
