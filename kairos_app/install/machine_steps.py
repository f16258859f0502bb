"""Runs the shell functions of machine.sh, and reads what they report."""

import re
import shlex
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from importlib.resources import files

from kairos_core.errors import ServiceError

MARK = "kairos:"
"""The start of each line of a report."""

type Report = list[tuple[str, str]]
"""The keys and values that a step printed, in order. The values are untrusted."""

type RunStep = Callable[..., Awaitable[Report]]
"""Calls a step on some machine, given its name and its arguments."""

_TIMEOUT = 300.0
"""Seconds for a step on this machine. firewalld needs a minute for its rules on a small one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystem:
    """The file system that holds a directory."""

    mount: str
    free_kb: int


@dataclass(frozen=True, slots=True)
class StepResult:
    """The values in a report."""

    report: Report = field(repr=False)

    def all(self, key: str) -> list[str]:
        return [value for name, value in self.report if name == key]

    def get(self, key: str) -> str:
        return next(iter(self.all(key)), "")

    def has(self, feature: str) -> bool:
        return feature in self.all("has")

    def disk(self, directory: str) -> FileSystem | None:
        # The columns of `df -P`: file system, size, used, available, capacity, mount point.
        match = re.search(r" (\d{1,18}) +\S+% +(.+)", self.get(f"disk.{directory}"))
        return FileSystem(mount=match[2], free_kb=int(match[1])) if match else None


def machine_functions() -> str:
    """Return the text of machine.sh."""
    return files(__package__).joinpath("machine.sh").read_text("utf-8")


def script_for(functions: str, call: Sequence[str]) -> bytes:
    """Return the input for `sh -s` that calls one of these shell functions."""
    # The braces keep the shell from running a call that a broken connection has cut short. The echo ends the line
    # that a shell's start-up file may have begun.
    return f"{functions}\n{{ echo; {shlex.join(call)}; }} </dev/null\n".encode()


def parse_report(output: str) -> Report:
    """Return the report in a step's standard output."""
    lines = (line.removeprefix(MARK) for line in output.split("\n") if line.startswith(MARK))
    return [line.partition("=")[::2] for line in lines]


def run_here(*call: str, functions: str | None = None) -> Report:
    """Call a step on this machine: one of `functions`, or else of machine.sh. Raises ServiceError."""
    script = script_for(functions or machine_functions(), call)
    try:
        done = subprocess.run(("/bin/sh", "-s"), input=script, capture_output=True, check=False, timeout=_TIMEOUT)
    except OSError as error:
        raise ServiceError(f"cannot run /bin/sh: {error.strerror}.") from None
    except subprocess.TimeoutExpired:
        raise ServiceError(f"the step {call[0]} has not ended within {_TIMEOUT:.0f} s.") from None
    if done.returncode:
        raise ServiceError(" ".join(done.stderr.decode(errors="replace").split()) or f"exit code {done.returncode}")
    return parse_report(done.stdout.decode(errors="replace"))
