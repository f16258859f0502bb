"""Tells the user how to run suggested commands: with `sudo`, or with the full path of `kairos`."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

import click

from kairos_core.system import IS_WINDOWS, is_root

__all__ = ["runnable", "shell_program"]

SUDO_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The directories that sudo searches on every distribution. Debian's sudo also searches /usr/local/bin."""

_SECRET_WORDS = ("token", "secret", "password")
_MAX_ARGUMENT = 100
"""A longer argument is hidden, because it may be a network token."""


def shell_program(*, with_sudo: bool = False) -> str:
    """Return the start of a command for the user's shell: `kairos`, or its quoted path if it would not be found."""
    program = _full_program() if _needs_path(with_sudo=with_sudo) else ("kairos",)
    return shlex.join(("sudo", *program) if with_sudo else program)


def runnable(text: str) -> str:
    """Add a line with the program's path to a text that names `kairos`, if the shell or sudo would not find it."""
    note = _path_note(text)
    return f"{text}\n{note}" if note else text


def print_path_note(text: str) -> None:
    """Print the line that `runnable` would add. Only a terminal gets it, since programs quote our error output."""
    if sys.stderr.isatty() and (note := _path_note(text)):
        click.echo(note, err=True)


def _path_note(text: str) -> str:
    if "kairos " in text and _needs_path(with_sudo=True) and (other := _other_program()):
        return f"Note: {other} is another program. Run this one as: {shell_program(with_sudo=True)}"
    if "kairos " in text and _needs_path(with_sudo=False):
        return f"Note: kairos is not on your PATH. On this machine, run it as: {shell_program()}"
    if "sudo kairos " in text and _needs_path(with_sudo=True):
        return f"Note: if sudo does not find kairos on this machine, run it as: {shell_program(with_sudo=True)}"
    return ""


def _needs_path(*, with_sudo: bool) -> bool:
    if not sys.argv[0].endswith(("/kairos", "kairos_app/cli/__main__.py")):
        return False  # another program calls the command line
    if with_sudo:
        return not _is_on_path(SUDO_PATH)
    return not _is_on_shell_path()


def _is_on_shell_path() -> bool:
    """Return True if the user's shell finds `kairos`. `./run`, `uv run` and `uvx` extend the PATH only for us."""
    path = os.environ.get("KAIROS_SHELL_PATH") or os.environ.get("PATH", "")
    if "UV" in os.environ:
        path = path.removeprefix(os.path.join(sys.prefix, "bin") + os.pathsep)
    return _is_on_path(path)


def _is_on_path(path: str) -> bool:
    found = shutil.which("kairos", path=path)
    other = _other_program()
    return found is not None and not (other and os.path.samefile(found, other))


def _other_program() -> str | None:
    """Return the `kairos` in the system's directories, unless it is this program. The Kairos OS has one of its own."""
    found = shutil.which("kairos", path=SUDO_PATH)
    return found if found and os.path.realpath(found) != os.path.realpath(_full_program()[0]) else None


def _full_program() -> tuple[str, ...]:
    from kairos_app.install.executable import running_program

    return running_program(os.path.abspath(sys.argv[0]), sys.executable)


def sudo_command(error: BaseException) -> str | None:
    """Return the running command with sudo, if `error` was caused by denied access to a path that belongs to root."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, PermissionError):
        cause = cause.__cause__ or cause.__context__
    if cause is None or IS_WINDOWS or is_root() or not isinstance(cause.filename, str | Path):
        return None
    if not _belongs_to_root(Path(cause.filename).absolute()):
        return None
    api = os.environ.get("KAIROS_API")  # sudo clears the environment
    return shlex.join(["sudo", *(["env", f"KAIROS_API={api}"] if api else []), *_program(), *_public_arguments()])


def _belongs_to_root(path: Path) -> bool:
    """Return True if root owns the path. For a missing or hidden path, the nearest visible directory decides."""
    return next(each for each in (path, *path.parents) if os.path.exists(each)).stat().st_uid == 0


def _program() -> list[str]:
    if sys.argv[0].endswith("__main__.py"):
        return [sys.executable, "-m", "kairos_app.cli"]
    if _other_program():
        return list(_full_program())
    if _is_on_path(SUDO_PATH):
        return ["kairos"]
    return [shutil.which("kairos") or os.path.abspath(sys.argv[0])]


def _public_arguments() -> list[str]:
    """Return the arguments of the running command, with "..." in place of each argument that may be a secret."""
    shown: list[str] = []
    follows_secret_flag = False
    for argument in sys.argv[1:]:
        flag, equals, _ = argument.partition("=")
        is_secret_name = any(word in flag.lower() for word in _SECRET_WORDS)
        if follows_secret_flag or len(argument) > _MAX_ARGUMENT:
            shown.append("...")
        else:
            shown.append(f"{flag}=..." if is_secret_name and equals else argument)
        follows_secret_flag = is_secret_name and flag.startswith("-") and not equals
    return shown
