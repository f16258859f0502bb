"""Tells whether the cluster keeps its data on its masters, or in an external database. No I/O.

Rules and advice that assume a quorum of masters or a snapshot ask here. The masters' engines know the answer, however
the database was configured, and publish it. A worker's own configuration proves nothing.
"""

from __future__ import annotations

from kairos_core.cluster.actions import Spec
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import Report, View
from kairos_core.model import EngineState, Role

_MASTER_ROLES = (Role.MASTER, Role.CLUSTER_INIT, Role.HA)


def is_external(view: View, decision: Decision | None, spec: Spec | None = None) -> bool:
    """Return True if the cluster's data is in an external database, so that one master is enough to serve it.

    The ready masters decide, because a master that fails may have wrong settings. While none is ready, the machines
    that have been masters count too: after a restore, the new master knows the answer only once it has started.
    A master passes its `spec`, so that it need not wait for its own report.
    """
    if spec and spec.datastore is not None and decision and view.me in roles.masters(view, decision):
        return True
    if not view.database_users:
        return False
    if decision is None:
        return any(view.reports.get(peer, Report()).role in _MASTER_ROLES for peer in view.database_users)
    masters = roles.masters(view, decision)
    ready = {peer for peer in masters & view.alive if view.reports.get(peer, Report()).engine == EngineState.READY}
    earlier = {peer for peer, node in view.known.items() if node.serves == decision.cluster_id}
    return not view.database_users.isdisjoint(ready or masters | earlier)
