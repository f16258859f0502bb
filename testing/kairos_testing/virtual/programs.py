"""The programs that a simulated machine has: `kairos`, Python, the fake restic, and enough of a shell for Kairos."""

from __future__ import annotations

import os
import shlex
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from types import CodeType
from typing import Any, NoReturn

from kairos_app.cli import main as kairos
from kairos_testing.virtual import restic
from kairos_testing.virtual.system.files import real, resolve
from kairos_testing.virtual.system.kernel import Computer, kernel
from kairos_testing.virtual.system.processes import Program, execute

PYTHON = "/usr/bin/python3"
RESTIC = "/usr/bin/restic"
PATH = "/lab/bin:/usr/local/bin:/usr/bin"

_KAIROS_START = (0.15, 0.5)
_PYTHON_START = (0.05, 0.3)
_RESTIC_START = (0.3, 0.9)

_KUBERNETES_START = 20.0
"""Seconds after the start of the fake k3s in which no time is skipped, so that its agent sees it become ready."""

_CHILD_RESULT = 5.5
"""The same for other Python modules. A master must notice its new backup, from which it counts the interval."""


def find(computer: Computer, command: Sequence[str]) -> Program | None:
    """Return the program for a command line, or None if the machine lacks it."""
    if os.path.basename(command[0]) == "kairos":
        return Program(main=_run_kairos, start_time=_KAIROS_START)
    if command[0] == RESTIC:
        return Program(main=restic.on_export, start_time=_RESTIC_START)
    if command[0] in (PYTHON, "python"):
        return _python(command)
    if list(command[:3]) == ["ip", "link", "delete"]:
        return Program(main=lambda: f'Cannot find device "{command[3]}"')
    if list(command[:2]) == ["/bin/sh", "-c"]:
        return Program(main=_run_wrapper)
    return _script(computer, command)


def _script(computer: Computer, command: Sequence[str]) -> Program | None:
    for directory in [""] if "/" in command[0] else PATH.split(":"):
        path = os.path.join(directory, command[0])
        if real.access(resolve(path) if path.startswith("/lab/") else computer.root + path, os.X_OK):
            return Program(main=partial(_run_script, path))
    return None


def _python(command: Sequence[str]) -> Program | None:
    if "-m" in command:
        module = command[command.index("-m") + 1]
        if module == "kairos_app.cli":
            return Program(main=_run_python, start_time=_KAIROS_START)
        if module == "kairos_testing.k3s":  # to it, skipped time would look like missed heartbeats
            is_start = {"server", "agent"} & set(command) and "--help" not in command
            busy_for = _KUBERNETES_START if is_start else 0.0
            return Program(main=_run_python, start_time=_PYTHON_START, busy_for=busy_for, sees_skips=False)
        return Program(main=_run_python, start_time=_PYTHON_START, busy_for=_CHILD_RESULT)
    if "-c" in command:
        return Program(main=_run_python, start_time=_PYTHON_START)
    if any(each.endswith("restic/sandbox.py") for each in command):
        return Program(main=restic.in_sandbox, start_time=_RESTIC_START)
    return None


def _run_kairos() -> None:
    sys.orig_argv[:1] = [PYTHON, "-m", "kairos_app.cli"]
    kairos()


def _run_python() -> None:
    """Run `python [OPTION]... -m MODULE` or `-c CODE`, with its arguments."""
    at = next(at for at, word in enumerate(sys.argv) if word in ("-m", "-c"))
    option, source, *arguments = sys.argv[at:]
    sys.argv[:] = [source if option == "-m" else option, *arguments]
    exec(_code_of(source) if option == "-m" else source, {"__name__": "__main__"})


@cache
def _code_of(module: str) -> CodeType:
    spec: Any = find_spec(module)
    if spec.submodule_search_locations is not None:
        return _code_of(f"{module}.__main__")
    code: CodeType = spec.loader.get_code(module)
    return code


def _run_script(path: str) -> str:
    """Run a shell script that exports variables and then executes a program. All other lines are skipped."""
    for line in Path(path).read_text(errors="replace").splitlines():
        if line.startswith("export ") and "$" not in line:
            name, _, value = shlex.split(line)[1].partition("=")
            os.environ[name] = value
        elif line.startswith("exec "):
            execute([*shlex.split(line.removesuffix('"$@"'))[1:], *sys.argv[1:]])
    return f"{path}: the simulated shell cannot run this file"


def _run_wrapper() -> NoReturn:
    """Imitate the three scripts with which Kairos wraps a command: `sh -c SCRIPT NAME COMMAND...`."""
    script, name, *command = sys.argv[2:]
    if "/proc/$$/stat" in script:  # writes a pid file
        Path(name).write_text(Path("/proc/self/stat").read_text())
    elif "touch -c -d @0" in script:  # backdates a file
        with suppress(FileNotFoundError):
            os.utime(shlex.split(script.rpartition(";")[0])[-1], (0, 0))
    elif "kill -KILL 0" in script:  # ends with its parent
        parent = kernel.processes.get(os.getppid())
        if parent is None:
            sys.exit("the parent has exited")
        parent.on_exit.append(partial(kernel.process.kill, signal.SIGKILL))
    else:
        sys.exit("the simulated shell cannot run this script")
    execute(command)
