"""Keeps the flags for a machine's hardware when Kairos changes its role.

Masters and workers read different sections of the configuration. But a disk or a GPU stays the same, so a machine also
takes such flags from the other section, if it has ever run with them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk


def kept_flag_reason(other_section: str) -> str:
    """Explain a kept flag for `kairos plan`."""
    return f"from the section {other_section}: it describes the hardware, so it stays when the role changes"


class HardwareFlags:
    """The flags for the hardware of one machine. All methods block.

    `setting_of` returns the name of the hardware setting that a flag changes, or "" for any other flag.
    """

    def __init__(self, disk: Disk, home: Home, setting_of: Callable[[Argument], str]) -> None:
        self._disk = disk
        self._home = home
        self._setting_of = setting_of

    def note(self, service: str, flags: Iterable[Argument]) -> None:
        """Remember that this machine runs a service with the flags of its section. Raises EngineError.

        That outlasts a removal of Kubernetes, which is part of a master's way to become a worker.
        """
        marker = self._marker(service)
        if any(map(self._setting_of, flags)) and not self._disk.path(marker).exists():
            self._disk.write(File(marker, ""))

    def kept(self, other_service: str, its_flags: Iterable[Argument], own: Iterable[Argument]) -> Sequence[Argument]:
        """Return the flags of the other role that this machine has run with, unless its `own` flags replace them."""
        if not self._has_run(other_service):
            return ()
        replaced = {"", *map(self._setting_of, own)}
        return [flag for flag in its_flags if self._setting_of(flag) not in replaced]

    def _has_run(self, service: str) -> bool:
        with suppress(OSError):  # a preview may run without root
            return self._disk.path(self._marker(service)).exists()
        return False

    def _marker(self, service: str) -> str:
        return f"{self._home.state}/hardware-flags-of-{service}"
