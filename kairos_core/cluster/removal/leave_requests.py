"""Reads an administrator's requests to remove machines from the network (`kairos node remove`). No I/O.

A request is the role `none` with a `leave` flag. With an operator key, the request is a signed order. An online machine
obeys it as it obeys `kairos leave`. An offline machine is hidden from the ledger's readers, and a master deletes its
Kubernetes node. Gossip still accepts the machine: when it returns, it is visible again, reads the request and leaves.
A replaced machine stays hidden, because its successor has its name and its address.
"""

from __future__ import annotations

from collections.abc import Collection

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import NodeEntry, Replacement, View
from kairos_core.model import PeerId, Role

LEAVE_REQUEST = {"role": Role.NONE.value, "leave": True}


def may_request(view: View, decision: Decision | None, author: PeerId) -> bool:
    """Return True if a peer may remove machines without an operator key: it is a master or a `kairos bridge`.

    An author that is no longer known also counts, because a request outlives the bridge that made it.
    """
    node = view.nodes.get(author)
    return node is None or node.kind == "operator" or (decision is not None and author in roles.masters(view, decision))


def requested(view: View, decision: Decision | None) -> dict[PeerId, NodeEntry]:
    """Return the machines with an authorized removal request, each with its last known description."""
    return {
        peer: view.nodes.get(peer) or view.removed.get(peer) or view.away.get(peer) or _ordered(view, peer, name)
        for peer, name in view.leave_requests.items()
        if peer not in view.setters or may_request(view, decision, view.setters[peer])
    }


def _ordered(view: View, peer: PeerId, node: str) -> NodeEntry:
    """Describe a machine by the names in the request itself."""
    if replacement := view.replacements.get(peer):
        return NodeEntry(peer, name=replacement.name, node=replacement.node)
    return NodeEntry(peer, name=node, node=node)


def replacements(view: View, decision: Decision | None) -> dict[PeerId, Replacement]:
    """Return the authorized requests that name a successor, by dead machine."""
    authorized = requested(view, decision) if view.replacements else {}
    return {peer: each for peer, each in view.replacements.items() if peer in authorized}


def to_hide(view: View, decision: Decision | None, online: Collection[PeerId]) -> set[PeerId]:
    """Return the replaced machines, and the removed ones that are offline and still have a `peers` entry."""
    offline = (peer for peer in requested(view, decision) if peer not in online)
    listed = {peer for peer in offline if peer in view.nodes or peer in view.removed}
    return listed.union(replacements(view, decision))


def deletable_name(view: View, machine: NodeEntry) -> str:
    """Return the name of a machine's Kubernetes node; "" if it has none, or if another machine uses the same name."""
    name = machine.node.lower()
    is_shared = any(each.node.lower() == name and peer != machine.peer for peer, each in view.known.items())
    return "" if is_shared else machine.node
