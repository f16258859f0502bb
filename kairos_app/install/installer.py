"""Installs and removes the agent or relay service, on a machine or in an image."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from kairos_app.install.definition import (
    AgentService,
    Part,
    RelayService,
    ServiceFile,
    has_record,
    read_record,
    records_program,
)
from kairos_app.install.init_system import Init, installed_init, running_init
from kairos_app.install.installed_files import ServiceFiles
from kairos_core.errors import ServiceError
from kairos_core.system.files import is_present

OWED = "/run/{}.restart"
"""The marker file for a pending restart: the service was started from older files than those on disk. It survives an
aborted installation, but not a reboot, which restarts the service anyway."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of an installation: the written paths, and whether the service was started or restarted."""

    written: tuple[str, ...] = ()
    started: str = ""  # "started", "restarted" or ""
    owed: bool = False  # the service still runs from older files and needs a restart


class Installation:
    """Installs and removes a Kairos service. If no init system is running (see `is_live`), it only changes files."""

    def __init__(self, init: Init, root: Path = Path("/"), *, is_live: bool) -> None:
        self._init = init
        self._disk = ServiceFiles(root)
        self._is_live = is_live
        self._mark = self._disk.path(OWED.format(init.service))

    def installed(self) -> AgentService | None:
        """Return the agent options of the installed service, or None if none is installed. Raises ServiceError."""
        return read_record(self._disk.read(self._init.definition))

    def is_installed(self) -> bool:
        """Return True if a service that Kairos wrote is installed. Raises ServiceError."""
        return has_record(self._disk.read(self._init.definition))

    @property
    def program(self) -> str:
        """The name of the program that the service runs, for messages: "agent" or "relay"."""
        return self._init.program

    def runs(self, executable: Path) -> bool:
        """Return True if the installed service starts this executable. Raises ServiceError."""
        return records_program(self._disk.read(self._init.definition), str(executable))

    def require_restart(self) -> None:
        """If the service is running, record that it needs a restart. Raises ServiceError."""
        if self._is_live and self._init.is_running():
            self._mark_restart()

    def restart_if_required(self) -> bool:
        """Restart a running service that needs a restart, and return whether it did. Raises ServiceError."""
        return self._is_live and is_present(self._mark) and self._init.is_running() and bool(self._start())

    def install(self, service: AgentService | RelayService, *, now: bool) -> Outcome:
        """Write the service files. If `now` is set, also (re)start the service. Idempotent. Raises ServiceError."""
        stale = self._disk.differing(self._init.parts(service))
        if any(map(_needs_restart, stale)):
            self.require_restart()
        for part in stale:
            self._disk.write(part)
        if stale and self._is_live:
            self._init.reload()
        started = self._start() if now and self._is_live else ""
        return Outcome(tuple(str(self._disk.path(part.path)) for part in stale), started, is_present(self._mark))

    def uninstall(self, *, purge: bool) -> list[str]:
        """Stop and remove the service; return the steps done. Idempotent. Raises ServiceError.

        `purge` also removes user-edited files. A service that Kairos did not write is kept, but `purge` stops it.
        """
        done = self.stop() if purge or self.is_installed() else []
        for part in reversed(self._init.parts(self._init.blank)):
            done += self._disk.remove(part, also_yours=purge)
        if done and self._is_live:
            self._init.reload()
        return done

    def stop(self) -> list[str]:
        """Stop the service; return the steps done. Raises ServiceError."""
        if not self._is_live or not self._init.is_running():
            return []
        self._init.stop()
        self._mark.unlink(missing_ok=True)
        return [f"stopped the {self._init.program}"]

    def _start(self) -> str:
        is_pending = is_present(self._mark)
        was_running = self._init.is_running()
        self._init.start(afresh=is_pending)
        self._mark.unlink(missing_ok=True)
        if is_pending:
            return "restarted"
        return "" if was_running else "started"

    def _mark_restart(self) -> None:
        """Record on disk that the service needs a restart, so that an aborted installation does not forget it."""
        try:
            self._mark.touch(mode=0o600)
        except OSError as error:
            raise ServiceError(f"cannot write {self._mark}: {error.strerror}. Run as root.") from None


def _needs_restart(part: Part) -> bool:
    """Return True if changing this file requires a service restart. Symbolic links only affect the start at boot."""
    return isinstance(part, ServiceFile) and part.restarts and not part.yours


def installed_configs() -> Sequence[str]:
    """Return the configuration files of the installed agent service; empty if it is not installed."""
    init = running_init() or installed_init()
    agent = Installation(init, is_live=False).installed() if init else None
    return agent.configs if agent else ()
