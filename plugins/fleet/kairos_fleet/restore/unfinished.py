"""Reports a rebuild whose command has not come to its end."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core import Finding, JobHost, Severity
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.offsite.rebuild_state import RebuildState
from kairos_fleet.restore_requests import REBUILD_PREFIX

# The finding also appears while the command runs, which usually takes less than this delay of its notification.
_REBUILD_UNFINISHED = FindingKind("rebuild-unfinished", delay=900)


def unfinished_rebuild(host: JobHost) -> Iterator[Finding]:
    """Yield a finding if a rebuild has steps left, which only its command can take."""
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
