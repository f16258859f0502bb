"""Finds the machine that a request names, in this agent's cluster."""

from __future__ import annotations

from collections.abc import Iterable

from kairos_app.api.route import Refusal
from kairos_app.control.interface import Control
from kairos_core.cluster.machine_lookup import (
    AmbiguousMachineError,
    MachineNames,
    UnknownMachineError,
    find_machine,
    is_peer_id,
    other_cluster_message,
)
from kairos_core.model import PeerId


def resolve_peer(control: Control, text: str, machines: Iterable[MachineNames] | None = None) -> PeerId:
    """Find one of `machines`. The default is those of the status, where a shared name means the online machine.

    A peer id is accepted also for a node that was never seen, so that its role can be set before it joins.
    Raises Refusal if no machine matches, or several, or one of another cluster.
    """
    if machines is None:
        machines = [each.names(preference=each.alive) for each in control.machines()]
    absent = [MachineNames(peer=str(peer)) for peer in control.absent_machines()]  # no name may imitate their ids
    known = {each.peer: each for each in (*absent, *machines, *control.machines_of_other_clusters().values())}
    try:
        found = find_machine(text, known.values(), lambda each: each)
    except UnknownMachineError as error:
        if is_peer_id(text):
            return PeerId.parse(text)
        raise Refusal(404, "no_node", str(error)) from error
    except AmbiguousMachineError as error:
        message = f"{text!r} names {len(error.peers)} nodes: {', '.join(error.peers)}"
        raise Refusal(409, "ambiguous", message, "give the peer id of one") from None
    if found.other_cluster:
        raise Refusal(404, "no_node", other_cluster_message(text, found.other_cluster))
    return PeerId.parse(found.peer)
