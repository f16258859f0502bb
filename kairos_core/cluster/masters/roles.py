"""Computes each node's role from the cluster state and the election result. All nodes get the same result. No I/O."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.fitness import Fitness
from kairos_core.cluster.fitness import ranked as by_hardware
from kairos_core.cluster.view import Phase, View
from kairos_core.model import EngineState, PeerId, Role

_SETTLED = frozenset((EngineState.READY, EngineState.FAILED, EngineState.STOPPED))
"""Engine states of a master for which the next joining master does not wait."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The list of masters other than the first master. `epoch` counts how often the list has changed.

    `expelled` are the masters that were removed from the cluster; if they return, they are ordinary workers. The first
    master stays in that list even if it becomes a master again, because it must never initialise a second time.
    """

    ha: tuple[PeerId, ...]
    epoch: int = 0
    expelled: tuple[PeerId, ...] = ()

    @property
    def replaced(self) -> frozenset[PeerId]:
        """The removed masters that have not become masters again."""
        return frozenset(self.expelled) - set(self.ha)


def order(peers: Iterable[PeerId], generation: int) -> list[PeerId]:
    """Sort peers by a hash that differs for each new cluster, so that no machine is always first."""
    return sorted(peers, key=lambda peer: _rank(peer.public_key, generation))


@lru_cache(maxsize=4096)
def _rank(public_key: bytes, generation: int) -> bytes:
    return hashlib.sha256(generation.to_bytes(8) + public_key).digest()


def initialisers(view: View, generation: int) -> list[PeerId]:
    """Return the candidates for first master, best first.

    The candidates are the nodes configured as masters or, if there are none, the nodes without a configured role and
    without an obstacle.

    The site with the most machines comes first, because the other masters are chosen from the same site. Within it,
    the machines' fitness decides, and then a hash.
    """
    candidates = view.candidates()
    forced = [p for p in candidates if view.wish_of(p) in (Role.MASTER, Role.CLUSTER_INIT)]
    free = [p for p in candidates if view.wish_of(p) is None and not view.nodes[p].has_obstacle]
    ranked = order(forced or free, generation)
    # A node of 0.9.0 leads only if the hash puts it first. With two orders, each node could wait for another.
    if all(view.nodes[peer].fitness for peer in ranked):
        ranked = _fittest_first(view, ranked)
    machines = Counter(view.nodes[peer].site for peer in candidates if view.nodes[peer].site)
    # Preserve an earlier generation's control plane: choose its machine only if there is no other.
    return sorted(ranked, key=lambda peer: (bool(view.nodes[peer].serves), -machines[view.nodes[peer].site]))


def first_ha(view: View, init: PeerId, wanted: int, generation: int) -> tuple[PeerId, ...]:
    """Choose the additional masters of a new HA cluster. Nodes set to be masters come first, then the fittest."""
    others = [p for p in order(view.candidates(), generation) if p != init and not _is_unfit(view, p)]
    return _fill((), view, _nearest(view, _fittest_first(view, others), init), wanted)


def _fittest_first(view: View, peers: Sequence[PeerId]) -> list[PeerId]:
    """Sort nodes by their problems, and then by their hardware. Equal ones keep their order."""
    fitness = {peer: view.nodes[peer].fitness or Fitness() for peer in peers}
    ranked = by_hardware({peer: each.hardware for peer, each in fitness.items()})
    return sorted(ranked, key=lambda peer: (fitness[peer].has_obstacle, fitness[peer].has_problem))


def _is_unfit(view: View, peer: PeerId) -> bool:
    """Return True if a node has an obstacle, and nobody has chosen its role."""
    return view.nodes[peer].has_obstacle and view.wish_of(peer) is None


def _nearest(view: View, peers: Sequence[PeerId], master: PeerId) -> list[PeerId]:
    """Sort nodes so that those at a master's site come first, because etcd needs fast links between masters."""
    home = view.known[master].site if master in view.known else ""
    return sorted(peers, key=lambda peer: view.nodes[peer].site != home) if home else list(peers)


def ha_masters(view: View, decision: Decision) -> tuple[PeerId, ...]:
    """Return the additional (HA) masters from the latest assignment or, without one, from the election result."""
    return assigned(view, decision).ha


def assigned(view: View, decision: Decision) -> Assignment:
    """Return the latest assignment of additional (HA) masters.

    An assignment counts if its author was a master at that time: the initialiser, a master of the decision, or one that
    such a master has assigned. All masters repeat the last assignment under their own names, and the ledger keeps the
    last one of each former master. So the chain from the decision outlives all its authors.
    """
    last = Assignment(decision.ha)
    while view.epochs:
        places = {peer: (decision.cluster_id, peer) for peer in (decision.init, *last.ha)}
        later = [peer for peer, place in places.items() if view.epochs.get(place, 0) > last.epoch]
        if not later:
            break
        author = min(later, key=lambda peer: (view.epochs[places[peer]], peer != decision.init, peer))
        ha = view.assignments[places[author]]
        epoch = view.epochs[places[author]]
        # An archived copy of the assignment may lack this part.
        masters = ((decision.cluster_id, peer) for peer in (author, decision.init, *ha))
        repeated = [place for place in masters if view.epochs.get(place) == epoch and view.assignments[place] == ha]
        expelled = (view.expelled.get(place, ()) for place in repeated)
        last = Assignment(ha, epoch, max(expelled, key=len, default=()))
    return last


def assigner(view: View, decision: Decision, lost: Collection[PeerId]) -> PeerId | None:
    """Return the master that maintains the list of masters: the first master or, if it is gone, the next in line."""
    masters = (decision.init, *ha_masters(view, decision))
    return next((peer for peer in masters if not is_gone(view, decision, peer, lost)), None)


def is_gone(view: View, decision: Decision, peer: PeerId, lost: Collection[PeerId]) -> bool:
    """Return True if a master is lost, leaving or removed, or has lost its disk."""
    is_out = peer in assigned(view, decision).replaced
    return peer in lost or view.wish_of(peer) is Role.NONE or is_out or is_without_disk(view, decision, peer)


def is_without_disk(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if this is the first master, and its disk was replaced after it initialised the cluster."""
    is_first = peer == decision.init and peer not in assigned(view, decision).expelled
    return is_first and _init_role(view, decision) is None


def joining_before(view: View, decision: Decision, me: PeerId) -> list[PeerId]:
    """Return the live masters that are still starting, and that the given master must wait for before it joins.

    A master waits for the first master, and for the masters that come before it in the list of HA masters.
    """
    ha = ha_masters(view, decision)
    outdated = outdated_masters(view, decision)
    engines = {peer: report.engine for peer, report in view.reports.items() if peer not in outdated}
    is_starting = decision.init in view.alive - {me} and engines.get(decision.init) == EngineState.STARTING
    return [
        *([decision.init] if is_starting else []),
        *(
            peer
            for peer in ha[: ha.index(me) if me in ha else 0]
            if peer in view.alive and view.wish_of(peer) is not Role.NONE and engines.get(peer) not in _SETTLED
        ),
    ]


def masters(view: View, decision: Decision) -> set[PeerId]:
    """Return the cluster's masters. Only they are trusted to publish an API server or a join token."""
    if not view.epochs and view.mandate is None:  # the usual case: nothing was reassigned or revoked
        return {decision.init, *decision.ha}
    last = assigned(view, decision)
    return {decision.init, *last.ha} - last.replaced - view.revoked.keys()


def outdated_masters(view: View, decision: Decision) -> set[PeerId]:
    """Return the HA masters that report data from before the last restore. Their servers and tokens are as old."""
    listed = (view.nodes[peer] for peer in ha_masters(view, decision) if peer in view.nodes)
    return {each.peer for each in listed if each.serves == decision.cluster_id and each.origin != decision.origin}


def assignment(
    view: View, decision: Decision, expelled: Collection[PeerId] = (), barred: Collection[PeerId] = ()
) -> tuple[PeerId, ...]:
    """Return the list of HA masters, with new nodes in place of missing masters.

    Nodes that are not yet workers are preferred.

    A removed (`expelled`) or leaving master is replaced by a node without a role, or else by a worker. If the first
    master is gone, the list grows by one. Nodes in `barred` are never added.
    """
    last = assigned(view, decision)
    init = decision.init
    listed = last.ha
    is_headless = init in {*expelled, *last.expelled} or view.wish_of(init) is Role.NONE
    wanted = (decision.masters or 0) + is_headless
    generation = decision.generation
    kept = tuple(p for p in listed if view.wish_of(p) not in (Role.WORKER, Role.NONE) and p not in expelled)
    barred = {*barred, *(p for p in expelled if _serves(view, decision, p)), *({init} - set(expelled))}
    barred.update(p for p, n in view.nodes.items() if n.serves == decision.cluster_id and n.origin != decision.origin)
    barred.update(p for p in view.nodes if _is_unfit(view, p) and not _serves(view, decision, p))
    ranked = [p for p in order(view.candidates(), generation) if p not in barred and p not in kept]
    ranked = _nearest(view, ranked, kept[0] if is_headless and kept else init)
    for heir, has_taken_over in _heirs(view, decision):
        if heir not in kept and len(kept) < wanted:
            kept, wanted = ((*kept, heir), wanted) if has_taken_over and heir in ranked else (kept, wanted - 1)
            ranked = [p for p in ranked if p != heir]
    if is_reduced_to_one(view, decision):
        ranked = [p for p in ranked if view.wish_of(p) is not None]
    if view.mandate is not None:
        return _fill_by_orders(kept, view, decision, ranked, wanted)
    full = _fill(kept, view, ranked, wanted, decision.cluster_id)
    vacant = len({*listed, *expelled, *([init] if is_headless else [])} - set(kept))
    free = [p for p in ranked if view.wish_of(p) is None and _is_worker(view, p)]
    workers = [p for p in free if p not in full][: min(vacant, max(0, wanted - len(full)))]
    return (*full, *workers)


def is_reduced_to_one(view: View, decision: Decision) -> bool:
    """Return True if one master remains, because another has got the role `worker`.

    Two members of etcd are less safe than one, so only a node with the role of a master then fills a vacant position.
    """
    last = assigned(view, decision)
    # Each master repeats the assignment, and the ledger keeps that after its demotion.
    authors = (peer for cluster_id, peer in view.assignments if cluster_id == decision.cluster_id)
    ever = {*decision.ha, *last.ha, *last.expelled, *authors}
    demoted = {peer for peer in ever if view.overrides.get(peer) is Role.WORKER}
    if decision.init not in last.expelled:  # it ignores that role
        demoted.discard(decision.init)
    current = masters(view, decision)
    return bool(demoted) and len(current - demoted) == 1 and view.database_users.isdisjoint(current)


def _heirs(view: View, decision: Decision) -> Iterator[tuple[PeerId, bool]]:
    """Yield the successors of dead masters, each with True if it has taken over. A vacant position is kept for them."""
    for dead, replacement in sorted(view.replacements.items()):
        heir = view.nodes.get(replacement.successor)
        if heir is None or not replacement.is_master or heir.peer in view.leave_requests:
            continue
        if view.overrides.get(heir.peer, heir.wish) in (Role.WORKER, Role.NONE):
            continue
        has_taken_over = heir.replaces == str(dead)
        if not has_taken_over or (heir.peer in view.alive and not _serves(view, decision, heir.peer)):
            yield heir.peer, has_taken_over


def is_first_come(view: View, decision: Decision) -> bool:
    """Return True if any node may fill a vacant master position.

    With an operator key, that ends once the planned masters exist or one has gone. Until then each assignment adds one
    master, so the epoch shows whether the list has ever shrunk.
    """
    if view.mandate is None:
        return True
    last = assigned(view, decision)
    return len(last.ha) == len(decision.ha) + last.epoch < (decision.masters or 0)


def _fill_by_orders(
    kept: tuple[PeerId, ...], view: View, decision: Decision, others: Sequence[PeerId], wanted: int
) -> tuple[PeerId, ...]:
    """Fill vacant master positions with the nodes that the administrator's signed orders name, even workers."""
    assert view.mandate is not None
    named = list(filter(view.mandate.may_lead, others))
    full = _fill(kept, view, named, wanted, decision.cluster_id)
    workers = [p for p in named if view.wish_of(p) is None and _is_worker(view, p)]
    full = (*full, *workers[: max(0, wanted - len(full))])
    if not is_first_come(view, decision) or kept != ha_masters(view, decision):
        return full
    return _fill(full, view, [p for p in others if p not in full], wanted, decision.cluster_id)[: len(kept) + 1]


def _fill(
    kept: tuple[PeerId, ...], view: View, others: Sequence[PeerId], wanted: int, cluster_id: str = ""
) -> tuple[PeerId, ...]:
    forced = [p for p in others if view.wish_of(p) in (Role.HA, Role.MASTER, Role.CLUSTER_INIT)]
    # A node with another cluster's control plane on disk waits for an administrator. A node with this cluster's is
    # preferred: the assigner may have crashed before it saved that assignment.
    free = [p for p in others if view.wish_of(p) is None and not _is_worker(view, p)]
    free = [p for p in free if view.nodes[p].serves in ("", cluster_id) and not _is_leaving(view, p)]
    free.sort(key=lambda peer: not view.nodes[peer].serves)
    room = max(0, wanted - len(kept) - len(forced))
    return (*kept, *forced, *free[:room])


def _serves(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if a node reports that this cluster's control plane is on its disk."""
    return peer in view.nodes and view.nodes[peer].serves == decision.cluster_id


def _is_worker(view: View, peer: PeerId) -> bool:
    """Return True if a node runs as a worker. Workers are promoted last, to avoid moving their workloads."""
    report = view.reports.get(peer)
    return report is not None and report.role == Role.WORKER


def _is_leaving(view: View, peer: PeerId) -> bool:
    """Return True if a node reports that it is leaving. Its request to leave may be gone before its report."""
    report = view.reports.get(peer)
    return report is not None and report.phase in (Phase.LEAVING, Phase.LEFT)


def role_of(view: View, decision: Decision, peer: PeerId) -> Role | None:
    """Return a node's role, or None while the node waits for the list of masters or for an administrator."""
    requested = view.wish_of(peer)
    if requested is Role.NONE:
        return Role.NONE
    last = assigned(view, decision)
    if peer in last.replaced and _serves(view, decision, peer):
        return Role.WORKER  # until its data is gone: a removed member must not rejoin etcd with it
    if peer == decision.init and peer not in last.expelled:
        return _init_role(view, decision)
    if decision.masters is None:
        # Another forced master would create a second cluster, so it waits for an administrator.
        is_forced = requested is not None and requested.is_master and decision.continues is None
        return None if is_forced else Role.WORKER
    if peer in last.ha:
        return Role.HA
    is_awaited = len(last.ha) < decision.masters and decision.init in view.alive and is_first_come(view, decision)
    is_awaited = is_awaited and not is_reduced_to_one(view, decision)
    waits = requested is not Role.WORKER and (is_awaited or requested is not None) and not _is_worker(view, peer)
    return None if waits else Role.WORKER


SECOND_MASTER = (
    "this cluster has a single master, and a role cannot add another. To promote workers, run "
    "`kairos cluster grow --masters 3`. To change the master, run `kairos cluster move-master NODE`"
)
"""Why a cluster without HA refuses another master, and what works instead."""


def _init_role(view: View, decision: Decision) -> Role | None:
    node = view.nodes.get(decision.init)
    if node is not None and node.incarnation != decision.incarnation:
        return None  # its disk was wiped: it must never initialise again
    return Role.MASTER if decision.masters is None else Role.CLUSTER_INIT


def ready_masters(view: View, decision: Decision) -> list[PeerId]:
    """Return the masters that answer and whose Kubernetes is ready."""
    alive = masters(view, decision) & view.alive
    return sorted(peer for peer in alive if peer in view.reports and view.reports[peer].engine == "ready")
