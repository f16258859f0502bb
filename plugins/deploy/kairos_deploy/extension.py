"""The plugin's parts of `kairos upgrade agent` and `kairos operator adopt`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from kairos_core import PeerId
from kairos_core.interfaces.extension import Extension, Login


class DeployExtension(Extension):
    """Builds archives, and logs in over SSH."""

    def prepare_archive(self, machine: str, given: Path | None, without: tuple[str, ...]) -> tuple[Path, list[str]]:
        from kairos_deploy.build_command import for_upgrade  # noqa: PLC0415 - the other command does not need it

        return for_upgrade(machine, given, without)

    def log_in(self, hosts: Sequence[str], operator: PeerId) -> AbstractContextManager[Sequence[Login]]:
        from kairos_deploy.key_change import logged_in  # noqa: PLC0415 - the other command does not need it

        return logged_in(hosts, operator)
