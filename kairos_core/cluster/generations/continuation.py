"""Changes an existing cluster without a new election: restores it, pauses its API, or adds masters. No I/O.

Such a generation keeps the cluster ID, so workers keep their pods. It has no election: with an operator key it is a
signed order; without one it is an entry in the bucket `continuations`, which any member may write and all repeat.

Each restore has a random ID, the *origin* of the data from then on. A master saves the origin of the data on its disk.
If that differs from the current origin, its data is *outdated*:

- The first master starts nothing until it has restored the snapshot with the new origin, and has saved that fact.
- Any other master stops its API server, and moves its data aside. If the restore lists it as a master, it then joins
  the restored one under its Node, so its pods keep running. Otherwise it rejoins as a worker.

So no master serves an empty or outdated datastore once it knows of the restore.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from kairos_core.cluster.actions import Actions, Publication, with_durable
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.joining.secret_distribution import JOIN_TOKEN, KUBECONFIG, SERVER_TOKEN, WORKER_TOKEN
from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.masters import forgotten_masters, roles
from kairos_core.cluster.view import Phase, View
from kairos_core.errors import ControlError
from kairos_core.ledger import buckets
from kairos_core.model import PeerId, Role

RESTORING = "(restoring)"
"""The origin that a master saves while it replaces its data. No generation has it, so that data is never served."""

CATCH_UP = 20.0
"""Seconds for which another cluster must be in a later generation before ours moves there too. A machine that was off
needs this time to learn whether its own cluster was restored or replaced."""

WAITING = "loading the cluster's data from a backup"
NO_DATA = (
    "this master does not have the cluster's data, and will not start an empty cluster. Check that its disk is "
    "mounted. If the data is lost, go back to a backup, without the changes since then: kairos restore"
)
AWAITS_RESTORE = (
    "Kubernetes starts with the old cluster's token, because its objects are in an external database. Run: "
    "kairos restore DESTINATION"
)
FENCED = "the cluster was restored on another master. This one keeps its old data, and joins again as a worker"
REJOINS = "waiting for the restored master"
PAUSED = (
    "the API server is paused for a move or a restore. To continue, run that command again. To cancel it: "
    "kairos cluster move-master --cancel"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """An administrator's change to a cluster: restore it, add masters, or pause its API. An empty change unpauses."""

    restore: tuple[PeerId, str] | None = None
    """The node that becomes the first master, and the origin of the snapshot that it restores."""
    add: tuple[PeerId, ...] = ()
    """The nodes that become additional masters. After a restore, these are the only other ones."""
    pause: bool = False
    trust: PeerId | None = None
    """The master whose list of masters the generation begins with; see `forgotten_masters`."""
    yields: bool = False
    """If set, any other change wins a conflict with this one."""


def has_current_data(decision: Decision, durable: DurableState) -> bool:
    """Return True if this node's disk has the cluster's control plane data, and no restore has superseded it."""
    return durable.served == decision.cluster_id and durable.origin == decision.origin


def is_outdated(decision: Decision, durable: DurableState) -> bool:
    """Return True if this node's disk has control plane data from before the cluster's latest restore."""
    return durable.served == decision.cluster_id and durable.origin != decision.origin


def must_restore(decision: Decision, durable: DurableState) -> bool:
    """Return True if the first master of an existing cluster lacks the data, and so would start an empty cluster."""
    return decision.continues is not None and not has_current_data(decision, durable)


def withdrawn_secrets(view: View, decision: Decision) -> list[Publication]:
    """Return ledger deletions for an outdated master's secrets, so that nodes never use these secrets again."""
    names = (SERVER_TOKEN, WORKER_TOKEN, JOIN_TOKEN, KUBECONFIG)
    return [Publication(buckets.SECRETS, f"{decision.cluster_id}/{name}/{view.me}", None) for name in names]


def rejoin_as_master(base: Actions, view: View, decision: Decision) -> Actions:
    """Stop an outdated master that remains one. Once a restored master is ready, let it join with new data.

    The phase is "waiting" until then. Any earlier, it might join a master that has not heard of the restore yet.
    """
    withdrawn = Publication(buckets.CLUSTERS, f"{decision.cluster_id}/{view.me}", None)
    base = replace(base, publish=(*base.publish, withdrawn))
    if not base.local.is_stopped:
        return replace(base, stop=True, phase=Phase.WAITING, message=REJOINS)
    ready = (view.nodes[peer] for peer in roles.ready_masters(view, decision) if peer in view.nodes)
    if not any((each.serves, each.origin) == (decision.cluster_id, decision.origin) for each in ready):
        return replace(base, phase=Phase.WAITING, message=REJOINS)
    return with_durable(base, serves=False, is_moving=True, tokens=None, intent=None)


def draft(view: View, decision: Decision, change: Change, serial: int) -> Decision:
    """Return the cluster's description with a change, such as a restore, applied.

    If two changes conflict, the change with the higher `serial` wins.

    Raises ControlError if a node could not take its new role.
    """
    if change.trust is not None:
        view = forgotten_masters.trusting(view, decision, change.trust)
    for peer in change.add:
        _check_can_be_master(view, decision, peer)
        if view.overrides.get(peer) is Role.WORKER:
            name = _name(view, peer)
            raise ControlError(f"the role of {name} is set to worker. First run: kairos role set {name} auto")
    if change.restore is not None:
        first, origin = change.restore
        _check_can_be_master(view, decision, first)
        others = list(dict.fromkeys(p for p in change.add if p != first))
        # No position is vacant, so no node can make itself a master.
        wanted = None if decision.masters is None and not others else len(others)
    else:
        first, *others = _current_masters(view, decision)
        others = list(dict.fromkeys(p for p in (*others, *change.add) if p != first))
        origin = decision.origin
        # In a new generation, any node could fill a vacant position without a signed order.
        is_complete = change.add or (change.trust is not None and view.mandate is not None)
        wanted = len(others) if is_complete else decision.masters
    is_same_disk = change.restore is None and first == decision.init and first not in view.nodes
    return replace(
        decision,
        init=first,
        incarnation=decision.incarnation if is_same_disk else view.nodes[first].incarnation,
        ha=tuple(others),
        masters=wanted,
        generation=view.generation + 1,
        round=0 if change.yields else serial,
        continues=Continuation(origin, is_paused=change.pause),
    )


def catch_up(base: Actions, view: View, network_id: str, now: float) -> Actions:
    """Continue this node's cluster, unchanged, in the later generation that another cluster has reached.

    Nodes read only their own generation. So this lets `fencing` compare the two clusters.
    """
    decision = base.decision
    since = base.local.behind
    if not view.ahead or decision is None:
        return base if since is None else replace(base, local=replace(base.local, behind=None))
    since = now if since is None else since
    if now < since + CATCH_UP:
        return replace(base, local=replace(base.local, behind=since), wake_at=min(base.wake_at, since + CATCH_UP))
    try:
        # With this serial, any change by an administrator wins.
        same = draft(view, decision, Change(pause=decision.is_paused), serial=0)
    except ControlError:  # for example, until a master with the data is online
        return base
    entry = Publication(buckets.CONTINUATIONS, f"{network_id}/{view.me}", replace(same, generation=view.ahead).encode())
    return replace(base, publish=(*(each for each in base.publish if each.bucket != entry.bucket), entry))


def _current_masters(view: View, decision: Decision) -> list[PeerId]:
    """Return the cluster's masters, beginning with the one that will be the first master. Raises ControlError."""
    masters = roles.masters(view, decision)
    listed = [peer for peer in dict.fromkeys((decision.init, *roles.ha_masters(view, decision))) if peer in masters]
    is_kept = decision.init not in roles.assigned(view, decision).expelled
    if is_kept and not roles.is_gone(view, decision, decision.init, ()):
        return listed
    for peer in listed:
        node = view.nodes.get(peer)
        if peer in view.alive and node and (node.serves, node.origin) == (decision.cluster_id, decision.origin):
            return [peer, *(other for other in listed if other != peer)]
    raise ControlError(
        "no master with the cluster's data is online. Start one. If all are lost, go back to a backup, without the "
        "changes since then: kairos restore"
    )


def _check_can_be_master(view: View, decision: Decision, peer: PeerId) -> None:
    if peer not in view.candidates():
        is_left_out = peer in view.alive and peer in view.nodes
        why = "is a bridge, is leaving or has the role none" if is_left_out else "is not online in this cluster"
        raise ControlError(f"{_name(view, peer)} cannot become a master: it {why}. See: kairos role list")
    if (serves := view.nodes[peer].serves) not in ("", decision.cluster_id):
        raise ControlError(
            f"{_name(view, peer)} still holds the control plane data of the abandoned cluster {serves}. Choose "
            "another node"
        )


def _name(view: View, peer: PeerId) -> str:
    """Return a node's name for a message or a command, or its short peer ID if the name is not a host name."""
    return safe_name(view.known[peer].name if peer in view.known else "", peer)
