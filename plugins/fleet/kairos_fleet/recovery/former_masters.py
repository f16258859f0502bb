"""Chooses the masters that remain masters in a restore. They join the restored one by themselves, under their Nodes."""

from __future__ import annotations

from kairos_core import ControlError
from kairos_fleet.recovery.choices import Machine, returning_masters
from kairos_fleet.recovery.session import Session
from kairos_fleet.recovery.steps import PROBE
from kairos_sdk.text import clean


class FormerMasters:
    """The masters of a cluster before its restore on `target`. Those in `returning` remain masters.

    Raises KairosError if the cluster would refuse that.
    """

    def __init__(self, session: Session, target: Machine, *, is_rebuild: bool = False) -> None:
        cluster = session.cluster
        self._session = session
        self.target = target
        self.is_rebuild = is_rebuild
        self._count = 1 if is_rebuild else len(cluster.master_peers)  # a rebuild grows to the old size by itself
        self.returning = [] if is_rebuild else returning_masters(cluster, target)
        self._obstacle = self._too_old() if self.returning else ""
        if self._obstacle:
            if len(cluster.ready_masters) == self._count:  # otherwise the cluster may be too broken for an upgrade
                raise ControlError(f"nothing was changed, because {self._obstacle}. First run: kairos upgrade agent")
            self.returning = []

    def _too_old(self) -> str:
        """Return why the other masters cannot remain masters, or ""."""
        if names := [each.name for each in (self.target, *self.returning) if not self._session.restores_in_place(each)]:
            return f"the Kairos on {clean(', '.join(names), 500)} is too old to keep the masters and their pods"
        peers = [each.peer for each in self.returning]
        if len(self._session.check(restore=self.target.peer, origin=PROBE, add=peers)["masters"]) == 1:
            return "the agent on this computer is too old to keep the masters and their pods"
        return ""

    def plan(self) -> list[str]:
        """Return the lines for the plan of the restore."""
        if self.returning or self._count == 1:
            return []
        reason = self._obstacle or f"too few of the {self._count} masters are online"
        return [f"- The cluster continues with one master, because {reason}."]

    def advice(self) -> list[str]:
        """Return a line if the cluster has fewer masters than it had."""
        count = len(self.returning) + 1
        if count >= self._count:
            return []
        wanted = self._count if self._session.cluster.has_external_datastore else self._count | 1
        has = "one master" if count == 1 else f"{count} masters"
        return [f"The restored cluster has {has} now. To add more: kairos cluster grow --masters {wanted}"]
