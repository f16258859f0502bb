"""The one fix for a cluster that lacks masters, whichever finding reports that. No I/O."""

from kairos_core.cluster.view import Report, View
from kairos_core.health.situation import Situation
from kairos_core.model import Command, PeerId, Remedy, Role


def workers_of(view: View) -> list[PeerId]:
    """Return the online machines that run as workers."""
    return [peer for peer in view.candidates() if view.reports.get(peer, Report()).role == Role.WORKER]


def advise_more_masters(it: Situation, wanted: int) -> Remedy:
    """Return how the cluster gets `wanted` masters."""
    missing = wanted - len(it.masters)
    workers = workers_of(it.view)
    grow = f"kairos cluster grow --masters {wanted}"
    if len(workers) < missing:
        count = missing - len(workers)
        machines = "a machine" if count == 1 else f"{count} machines"
        return Remedy(f"add {machines}, and then run: ", Command(grow))
    # `cluster grow` refuses a machine that was given the role `worker`.
    free = [peer for peer in workers if it.view.overrides.get(peer) is not Role.WORKER]
    if len(free) == len(workers):
        return Remedy(Command(grow))
    if len(free) >= missing:
        names = sorted(map(it.unique_name_of, free))[:missing]
        return Remedy(Command(f"{grow} {' '.join(names)}"))
    name = min(it.unique_name_of(peer) for peer in workers if peer not in free)
    return Remedy("promote a worker: ", Command(f"kairos role set {name} {Role.HA}"))
