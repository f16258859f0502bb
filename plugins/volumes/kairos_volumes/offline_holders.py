"""Names the machines that are off while a single one runs the cluster's volumes and holds their backups."""

from __future__ import annotations

from kairos_core import JobHost
from kairos_core.cluster.machine_names import safe_name

MAX_NAMED = 3
"""Machines that one message names. The messages of all volumes share one ledger entry."""


def offline_holders(host: JobHost) -> str:
    """Return a clause such as "desktop is offline" if only one of several nodes is online, and otherwise ""."""
    nodes = [each for each in host.cluster_members() if each.role]
    offline = {each.peer: each.name for each in nodes if not each.alive}
    names = sorted(safe_name(name, peer) for peer, name in offline.items())
    if not names or sum(each.alive for each in nodes) > 1:
        return ""
    if len(names) == 1:
        return f"{names[0]} is offline"
    if len(names) > MAX_NAMED:
        names[MAX_NAMED:] = [f"{len(names) - MAX_NAMED} more"]
    return f"{', '.join(names[:-1])} and {names[-1]} are offline"
