"""Reports a restore or a rebuild whose command has not come to its end."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from kairos_core import ClusterInfo, Finding, JobHost, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.offsite.rebuild_state import RebuildState
from kairos_fleet.restore import returning_masters
from kairos_fleet.restore.returning_masters import ReturningMasters
from kairos_fleet.restore_requests import REBUILD_PREFIX

# The findings also appear while the command runs, which usually takes less than this delay of their notification.
_RESTORE_UNFINISHED = FindingKind("restore-unfinished", delay=900)
_REBUILD_UNFINISHED = FindingKind("rebuild-unfinished", delay=900)


def unfinished_work(host: JobHost, cluster: ClusterInfo) -> Iterator[Finding]:
    """Yield a finding for each operation that only its command can finish."""
    yield from _restore(host, cluster)
    yield from _rebuild(host)


def _restore(host: JobHost, cluster: ClusterInfo) -> Iterator[Finding]:
    read = host.values if host.operator is None else host.signed_values
    value = read(returning_masters.PREFIX).get(cluster.id)
    if (record := ReturningMasters.pending(value, cluster.generation, len(cluster.masters))) is None:
        return
    workers = (each for each in host.cluster_members() if each.peer not in cluster.masters)
    names = [safe_name(each.name, each.peer) for each in workers if str(each.peer) in record.masters]
    count = len(record.masters)
    if len(names) != count - 1:  # the owner has removed one of them since
        return
    command = Command(shlex.join(["kairos", "cluster", "grow", "--masters", str(count), *sorted(names)]))
    yield Finding(
        "restore",
        Severity.WRONG,
        f"the restore is not finished: the cluster has one of its {count} masters",
        Remedy("if its command has ended, run: ", command),
        kind=_RESTORE_UNFINISHED,
    )


def _rebuild(host: JobHost) -> Iterator[Finding]:
    state = RebuildState.from_json(host.signed_values(REBUILD_PREFIX).get(host.me.cluster))
    if state is None or not state.pending_command:
        return
    yield Finding(
        "rebuild",
        Severity.WRONG,
        "the rebuild is not finished: masters, volumes, notifications or the outside copy may be missing",
        Remedy("if its command has ended, run it again: ", Command(state.pending_command)),
        kind=_REBUILD_UNFINISHED,
    )
