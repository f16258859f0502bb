"""Installs the agent, or a relay, as a service of a machine or of an image, and removes it again."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from kairos_core.errors import ServiceError
from kairos_core.install.definition import AgentService, Part, RelayService, ServiceFile, has_record, read_record
from kairos_core.install.init_system import Init
from kairos_core.install.installed_files import ServiceFiles

OWED = "/run/{}.restart"
"""The mark of a service that a restart is owed: it was started from older files than those on disk. It outlasts an
aborted installation, but not a reboot, which starts the service from the files on disk."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of an installation: the written paths, and whether the service was started or restarted."""

    written: tuple[str, ...] = ()
    started: str = ""  # "started", "restarted", or nothing
    owed: bool = False  # the service runs from older files until it is started afresh


class Installation:
    """A service of ours under a root. Where the init system does not run (`is_live`), only files are changed."""

    def __init__(self, init: Init, root: Path = Path("/"), *, is_live: bool) -> None:
        self._init, self._disk, self._is_live = init, ServiceFiles(root), is_live
        self._mark = self._disk.path(OWED.format(init.service))

    def installed(self) -> AgentService | None:
        """Return the agent that the installed service starts; None when none is installed. Raises ServiceError."""
        return read_record(self._disk.read(self._init.definition))

    def is_installed(self) -> bool:
        """Say whether a service is there that Kairos has written. Raises ServiceError."""
        return has_record(self._disk.read(self._init.definition))

    def install(self, service: AgentService | RelayService, *, now: bool) -> Outcome:
        """Write the files of the service, and with `now` start or restart it. Doing it twice changes nothing.

        Raises ServiceError.
        """
        stale = self._disk.differing(self._init.parts(service))
        if any(map(_defines, stale)) and self._is_live and self._init.is_running():
            self._owe()
        for part in stale:
            self._disk.write(part)
        if stale and self._is_live:
            self._init.reload()
        started = self._start() if now and self._is_live else ""
        return Outcome(tuple(str(self._disk.path(part.path)) for part in stale), started, self._is_owed())

    def uninstall(self, *, purge: bool) -> list[str]:
        """Stop the service and remove it; return a phrase for each step done. Raises ServiceError.

        Doing it twice changes nothing. `purge` also removes files of ours that the operator has edited. A service that
        Kairos has not written stays; `purge` stops it.
        """
        done = self.stop() if purge or self.is_installed() else []
        for part in reversed(self._init.parts(self._init.blank)):
            done += self._disk.remove(part, also_yours=purge)
        if done and self._is_live:
            self._init.reload()
        return done

    def stop(self) -> list[str]:
        """Stop the service; return a phrase for each step done. Raises ServiceError."""
        if not self._is_live or not self._init.is_running():
            return []
        self._init.stop()
        self._mark.unlink(missing_ok=True)
        return [f"stopped the {self._init.program}"]

    def _start(self) -> str:
        is_owed, was_running = self._is_owed(), self._init.is_running()
        self._init.start(afresh=is_owed)
        self._mark.unlink(missing_ok=True)
        return "restarted" if is_owed else "" if was_running else "started"

    def _owe(self) -> None:
        """Mark that a restart is owed, before the files change: an abort in between must not lose it."""
        try:
            self._mark.touch(mode=0o600)
        except OSError as error:
            raise ServiceError(f"cannot write {self._mark}: {error.strerror}. Run as root.") from None

    def _is_owed(self) -> bool:
        return self._mark.exists()


def _defines(part: Part) -> bool:
    """Say whether a part decides how the service runs: links only say whether it starts at boot."""
    return isinstance(part, ServiceFile) and part.restarts and not part.yours
