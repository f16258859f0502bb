"""Runs programs on this machine with bounded output and time."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field

from kairos_app.cli.output import printable
from kairos_app.cli.sudo import shell_program
from kairos_core import KairosError
from kairos_sdk.host.processes import child_process, read_output, run_process

KAIROS = (sys.executable, "-P", "-m", "kairos_app.cli")
"""The command line of this installation of Kairos."""

MAX_OUTPUT = 8 << 20
"""Bytes that are kept of each output stream. The status of a thousand nodes has less than 1 MB."""

MAX_QUOTED = 600
"""Characters of a program's error output that a message quotes."""


class DeployError(KairosError):
    """A step of the deployment failed."""


class ConnectionLostError(DeployError):
    """The SSH connection to a machine has ended during a step, so the step's result is unknown."""


@dataclass(frozen=True, slots=True)
class Output:
    """The result of a program. Its output may contain secrets and terminal escape sequences."""

    code: int
    stdout: str = field(repr=False)
    stderr: str

    @property
    def reason(self) -> str:
        """The end of the error output, as one printable line."""
        lines = [line.strip().removeprefix("Error: ") for line in self.stderr.splitlines() if line.strip()]
        return printable(" ".join(lines[-4:]))[-MAX_QUOTED:] or f"exit code {self.code}"


@asynccontextmanager
async def started(command: Sequence[str], *, may_prompt: bool = False) -> AsyncIterator[Process]:
    """Start a program with pipes, and kill the program when the `with` block ends.

    The program can use the terminal only if `may_prompt` is set. Raises DeployError.
    """
    child = child_process(*command, group=not may_prompt, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=_environment())
    async with AsyncExitStack() as stack:
        try:
            process = await stack.enter_async_context(child)
        except OSError as error:
            raise _not_started(command, error) from None
        yield process


async def run(command: Sequence[str], stdin: Iterable[bytes] = (), timeout: float | None = None) -> Output:
    """Run a program to completion. Raises DeployError."""
    try:
        result = await run_process(
            *command, stdin=stdin, timeout=timeout, limit=MAX_OUTPUT, group=True, env=_environment()
        )
    except TimeoutError:
        raise DeployError(f"{os.path.basename(command[0])} did not finish within {timeout:g} s") from None
    except OSError as error:
        raise _not_started(command, error) from None
    return Output(*result)


def _environment() -> dict[str, str]:
    return os.environ | {"PYTHONIOENCODING": "utf-8"}  # on Windows, a pipe would get the local code page


def _not_started(command: Sequence[str], error: OSError) -> DeployError:
    return DeployError(f"cannot run {command[0]}: {error.strerror}. Install it on this machine.")


async def run_kairos(*arguments: str) -> Output:
    """Run a `kairos` command on this machine. Raises DeployError with the command's message if it fails."""
    output = await run((*KAIROS, *arguments))
    if output.code:
        raise DeployError(output.reason)
    return output


async def follow_kairos(*arguments: str, say: Callable[[str], None]) -> None:
    """Like `run_kairos`, but pass each line of its progress, which is on standard error, to `say` as it comes."""
    error: list[str] = []

    async def follow(stream: asyncio.StreamReader | None) -> None:
        async for line in _lines(stream):
            if error or line.startswith("Error: "):
                error.append(line)
            else:
                say(line)

    async with started((*KAIROS, *arguments)) as process:
        assert process.stdin is not None
        process.stdin.close()
        await asyncio.gather(read_output(process.stdout, MAX_OUTPUT), follow(process.stderr))
        if code := await process.wait():
            raise DeployError(Output(code, "", "\n".join(error)).reason)


async def _lines(stream: asyncio.StreamReader | None) -> AsyncIterator[str]:
    """Yield the lines of a stream. Unlike `readline`, this accepts long ones."""
    assert stream is not None
    rest = b""
    while chunk := await stream.read(1 << 16):
        *lines, rest = (rest[:MAX_OUTPUT] + chunk).split(b"\n")
        for line in lines:
            yield line.decode(errors="replace").removesuffix("\r")
    if rest:
        yield rest.decode(errors="replace")


def own_command(arguments: str) -> str:
    """Return a `kairos` command for the user's shell, whose PATH may lack the program of a clone or of uv."""
    return f"{shell_program()} {arguments}"


@contextmanager
def interruptible() -> Iterator[None]:
    """Let Ctrl-C interrupt a prompt inside this context.

    asyncio's own signal handler only cancels a task, and that does not stop a blocking read.
    """
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)
