"""Gives a restored cluster its masters back. etcd restarts with one member, so the others first rejoin as workers."""

from __future__ import annotations

from kairos_core import ControlError, KairosError, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.recovery.choices import Machine, returning_masters
from kairos_fleet.recovery.masters import add_masters, wait_for_workers
from kairos_fleet.recovery.session import Session
from kairos_fleet.recovery.steps import finish
from kairos_fleet.restore.returning_masters import PREFIX, ReturningMasters


class FormerMasters:
    """The masters of a cluster before its restore on `target`. Those in `returning` are promoted again.

    Methods raise KairosError.
    """

    def __init__(self, session: Session, target: Machine, *, is_rebuild: bool = False) -> None:
        cluster = session.cluster
        self._session = session
        self.target = target
        self.is_rebuild = is_rebuild
        self._earlier = ReturningMasters.pending(session.value(PREFIX), cluster.generation, len(cluster.master_peers))
        former = self._earlier.masters if self._earlier else cluster.master_peers
        self._count = 1 if is_rebuild else len(former)  # a rebuild grows to the size of the old cluster by itself
        self.returning = [] if is_rebuild else returning_masters(cluster, former, target)

    def plan(self) -> list[str]:
        """Return the lines for the plan of the restore."""
        if self.returning:
            return [f"- The cluster then promotes {', '.join(each.name for each in self.returning)} to masters again."]
        if self._count > 1:
            return [f"- Too few of the {self._count} masters are online, so the cluster continues with one."]
        return []

    def record(self) -> None:
        """Before the restore is ordered, let the status and a repeated command know what remains after it."""
        if not self.returning:
            return
        masters = tuple(each.peer for each in (self.target, *self.returning))
        generation = self._session.cluster.generation + 1
        first = self._earlier.first if self._earlier else generation
        self._session.set_value(PREFIX, ReturningMasters(masters=masters, first=first, last=generation).to_json())

    def promote(self, timeout: float) -> None:
        """Make the returning machines masters of the restored cluster, and wait until they are ready."""
        if not self.returning:
            return
        session = self._session
        count = len(self.returning) + 1
        try:
            wait_for_workers(session, self.returning, timeout)
            session.wait_for_masters(timeout)
            if missing := [each.peer for each in self.returning if each.peer not in session.cluster.master_peers]:
                add_masters(session, count, missing, yes=True)
            finish(session, "The cluster runs", timeout)
        except KairosError as error:
            names = " ".join(safe_name(each.name, PeerId.parse(each.peer)) for each in self.returning)
            raise ControlError(
                f"the cluster is restored, but does not have its {count} masters yet: {str(error).rstrip('.')}\n"
                f"To continue, run: kairos cluster grow --masters {count} {names}"
            ) from error

    def advice(self) -> list[str]:
        """Return a line if offline masters have left the cluster with fewer than it had."""
        count = len(self.returning) + 1
        if count >= self._count:
            return []
        wanted = self._count if self._session.cluster.has_external_datastore else self._count | 1
        has = "one master" if count == 1 else f"{count} masters"
        return [f"The restored cluster has {has} now. To add more: kairos cluster grow --masters {wanted}"]
