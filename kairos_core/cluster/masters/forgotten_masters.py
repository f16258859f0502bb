"""Finds the masters of a cluster whose chain of lists has lost its start. No I/O.

A list of masters is valid through the earlier ones, back to the election (`roles.assigned`). A stored ledger
may lack the lists of masters that left before such lists were archived. The current masters still publish their list,
but any member could publish one. So the administrator names a master to trust, and a generation that continues the
cluster begins with its list.
"""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.errors import ControlError
from kairos_core.model import PeerId

FORGOTTEN = "the cluster has forgotten its list of masters, because its first masters are gone"


def unverified(view: View, decision: Decision) -> list[PeerId]:
    """Return the machines that have the cluster's data, and are masters by a later list than the chain reaches.

    Those with the latest list come first.
    """
    reached = roles.assigned(view, decision).epoch
    epochs = {
        peer: epoch
        for (cluster_id, peer), epoch in view.epochs.items()
        if cluster_id == decision.cluster_id and epoch > reached
        if peer in view.assignments[cluster_id, peer] and _has_data(view, decision, peer)
    }
    return sorted(epochs, key=lambda peer: (-epochs[peer], peer))


def are_forgotten(view: View, decision: Decision) -> bool:
    """Return True if only unverified masters have the cluster's data."""
    if any(_has_data(view, decision, peer) for peer in roles.masters(view, decision)):
        return False
    return bool(unverified(view, decision))


def trusting(view: View, decision: Decision, master: PeerId) -> View:
    """Return the cluster state as if the first master had published the list of `master`. Raises ControlError."""
    if master not in unverified(view, decision):
        raise ControlError(f"{master.short} is not one of the forgotten masters. See: kairos status")
    own = (decision.cluster_id, master)
    first = (decision.cluster_id, decision.init)
    return replace(
        view,
        epochs={first: view.epochs[own]},
        assignments={first: view.assignments[own]},
        expelled={first: view.expelled.get(own, ())},
    )


def advice(master: PeerId) -> str:
    """Return the message for a command or a machine that would otherwise take the forgotten masters for lost."""
    return f"{FORGOTTEN}. To restore it: kairos cluster confirm {master.short}"


def _has_data(view: View, decision: Decision, peer: PeerId) -> bool:
    node = view.nodes.get(peer)
    return node is not None and (node.serves, node.origin) == (decision.cluster_id, decision.origin)
