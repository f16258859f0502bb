"""Finds the colleagues' kubeconfigs (`kairos access`) that a restore or a move breaks."""

from __future__ import annotations

from kairos_fleet.restore.choices import Machine
from kairos_fleet.restore.session import Session


class Colleagues:
    """The kubeconfigs of colleagues, as they are before a restore or a move."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def plan(self, target: Machine) -> list[str]:
        """Return the lines for the plan of a command that makes `target` the only master."""
        return []

    def settle(self, *, is_restore: bool) -> list[str]:
        """Return the lines that name each broken kubeconfig, once the new master is ready."""
        return []
