"""The interface of service supervisors: systemd, OpenRC, or the agent itself on a machine without an init system."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import MappingProxyType

from kairos_core.interfaces import Exits
from kairos_core.settings import SecretStr
from kairos_sdk.host.commands import Command
from kairos_sdk.host.proxy import PROXY_CA
from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.environment import environment_with_proxy, format_environment

__all__ = ["Supervisor", "run_program"]

LOG_TAIL = 64 * 1024
"""Bytes at the end of a log that are searched for an error. More finds older causes, but slows each status."""

SEARCHED_LINES = 50_000
"""Lines at the end of a journal that `search_log` reads. More reaches an older start, but takes longer."""


class Supervisor(ABC):
    """Starts a service, keeps it running across crashes and reboots, and stops it."""

    inherited: Mapping[str, str] = MappingProxyType({})
    """The environment from which services inherit their HTTP proxy; `detect_supervisor` sets it to os.environ."""

    proxy_ca_file = ""
    """Where the CA of that proxy is written for services; `detect_supervisor` sets it."""

    @abstractmethod
    def files(self, service: Service, program: str) -> tuple[File, ...]:
        """Return the files that define the service. The result depends only on the service; no I/O is done."""

    def environment_file(self, service: Service, path: str) -> File:
        """Return the file with the environment of a service, which includes the proxy variables."""
        environment = environment_with_proxy(service, self.inherited)
        for file in self.proxy_files(service):  # Go also reads the system's directory of CAs; see crypto/x509
            environment = {**environment, "SSL_CERT_FILE": SecretStr(file.path)}
        return File(path, format_environment(environment), 0o600)

    def proxy_files(self, service: Service) -> tuple[File, ...]:
        """Return the file with the proxy's CA, if the service inherits one. `files` must include it."""
        authority = self.inherited.get(PROXY_CA)
        is_inherited = service.no_proxy is not None and "SSL_CERT_FILE" not in service.environment
        return (File(self.proxy_ca_file, authority, 0o644),) if authority and is_inherited else ()

    @abstractmethod
    async def start(self, service: str) -> None:
        """Start the service and enable it at boot. A running service is left unchanged. Raises EngineError."""

    @abstractmethod
    async def restart(self, service: str) -> None:
        """Start or restart the service from its current files."""

    @abstractmethod
    async def stop(self, service: str) -> None:
        """Stop and disable the service. A missing service is not an error. Raises EngineError."""

    @abstractmethod
    async def is_running(self, service: str) -> bool:
        """Return True if the service is running or starting, and False while it waits for a restart after a crash."""

    async def mount(self, point: str) -> None:
        """Mount a file system of /etc/fstab, or ask the init system to. Raises EngineError."""
        await run_program("mount", point, timeout=30.0)

    async def is_stopped(self, service: str) -> bool:
        """Return True if the service was stopped deliberately, as opposed to having crashed."""
        return False

    async def process_id(self, service: str) -> int | None:
        """Return the pid of the service's main process, or None if it is unknown. Another pid shows a restart."""
        return None

    @abstractmethod
    async def log(self, service: str) -> str:
        """Return the end of the service's log."""

    @abstractmethod
    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        """Return the command that prints the end of the service's log. If `follow` is set, it prints new lines too."""

    async def search_log(self, service: str, text: str) -> list[str]:
        """Return the lines of the service's log that contain a text, the oldest first. Raises EngineError, OSError."""
        _, output = await Command(self.log_command(service, SEARCHED_LINES, follow=False)).run()
        return [line for line in output.split("\n") if text in line]

    async def exits(self, service: str) -> Exits:
        """Return the exits after which the service was started again automatically."""
        return Exits()


async def run_program(
    *argv: str, accept: tuple[int, ...] = (0,), timeout: float = 60.0, variables: Mapping[str, str] | None = None
) -> tuple[int, str]:
    """Run a command to completion, with further `variables`; return its exit code and output. Raises EngineError."""
    return await Command(argv, accept, timeout, variables=variables or {}).run()


async def complete_program(
    *argv: str, timeout: float, variables: Mapping[str, str] | None = None
) -> tuple[int, str, str]:
    """Run a command to completion; return its exit code, stdout and stderr. Raises EngineError.

    The process is killed after `timeout` seconds, or when the caller is cancelled. `variables` are added to its
    environment.
    """
    return await Command(argv, timeout=timeout, variables=variables or {}).complete()


def tail_command(path: Path, lines: int, *, follow: bool) -> tuple[str, ...]:
    """Return the command that prints the last lines of a file. `-F` keeps following a recreated or truncated file."""
    return ("tail", "-n", str(lines), *(["-F"] if follow else []), str(path))


def search_log_file(path: Path, text: str) -> list[str]:
    """Return the lines with a text in a log file and in its rotated copy, the oldest first. Blocks. Raises OSError."""
    found: list[str] = []
    for each in (path.with_name(f"{path.name}.1"), path):
        with suppress(FileNotFoundError), each.open(errors="replace", newline="\n") as file:
            found += (line.removesuffix("\n") for line in file if text in line)
    return found


def read_tail(path: Path, limit: int = LOG_TAIL) -> str:
    """Return the last bytes of a file as text, from the start of a line; "" if the file does not exist."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - limit))
            text = file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
    return text if size <= limit else text.partition("\n")[2]
