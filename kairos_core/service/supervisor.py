"""The supervisor of a service: systemd, OpenRC, or this process where there is no init system."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

from kairos_core.host.commands import Command
from kairos_core.service.definition import File, Service
from kairos_core.service.environment import format_environment
from kairos_core.service.proxy import environment_with_proxy

LOG_TAIL = 64 * 1024
"""Bytes of log that are searched for an error; more finds older causes and costs time for each status."""


class Supervisor(ABC):
    """Starts a service, keeps it running over crashes and reboots, and stops it."""

    inherited: Mapping[str, str] = MappingProxyType({})
    """The environment from which services take their HTTP proxy; `detect_supervisor` sets that of this process."""

    @abstractmethod
    def files(self, service: Service, program: str) -> tuple[File, ...]:
        """Return the files that define the service. Pure: equal services give equal files."""

    def environment_file(self, service: Service, path: str) -> File:
        """Return the file with the environment of a service, which includes the proxy variables."""
        return File(path, format_environment(environment_with_proxy(service, self.inherited)), 0o600)

    @abstractmethod
    async def start(self, service: str) -> None:
        """Start the service, now and at each boot; a running one goes on unchanged. Raises EngineError."""

    @abstractmethod
    async def restart(self, service: str) -> None:
        """Start the service, or restart a running one, from its present files."""

    @abstractmethod
    async def stop(self, service: str) -> None:
        """Stop the service and start it no more; a missing service is no error. Raises EngineError."""

    @abstractmethod
    async def is_running(self, service: str) -> bool:
        """Say whether the service's process runs now; one that waits for a restart does not."""

    async def is_stopped(self, service: str) -> bool:
        """Say whether a service that does not run was stopped on purpose."""
        return False

    @abstractmethod
    async def log(self, service: str) -> str:
        """Return the end of the service's log."""

    @abstractmethod
    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        """Return the command that prints the last lines of the service's log, and with `follow` new ones. Pure."""


async def run_program(*argv: str, accept: tuple[int, ...] = (0,), timeout: float = 60.0) -> tuple[int, str]:
    """Run a program to its end; return its exit code and output. Raises EngineError."""
    return await Command(argv, accept, timeout).run()


async def complete_program(*argv: str, timeout: float) -> tuple[int, str, str]:
    """Run a program to its end; return its exit code, stdout and stderr. Raises EngineError.

    The program is killed after `timeout` seconds, and when the caller is cancelled.
    """
    return await Command(argv, timeout=timeout).complete()


def tail_command(path: Path, lines: int, *, follow: bool) -> tuple[str, ...]:
    """Return the command that prints the last lines of a file; `-F` goes on when the file is made anew or shortened."""
    return ("tail", "-n", str(lines), *(["-F"] if follow else []), str(path))


def read_tail(path: Path, limit: int = LOG_TAIL) -> str:
    """Return the last bytes of a file as text, from the start of a line; nothing when there is none."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - limit))
            text = file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
    return text if size <= limit else text.partition("\n")[2]
