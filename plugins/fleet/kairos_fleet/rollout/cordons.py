"""Drains Kubernetes nodes before a rollout changes them, and uncordons them afterwards.

A label marks the nodes that a rollout has cordoned. So any master can uncordon them after a crash, and a node that an
administrator has cordoned stays cordoned.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kairos_core import Drainer, JobHost, PeerId
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout.view import View
from kairos_fleet.text import safe_name

LABEL = "kairos.io/cordoned-by-rollout"


async def has_cordons(host: JobHost) -> bool:
    """Return True if a node is cordoned by a rollout. Raises KairosError."""
    return bool(await (await _drainer(host)).labelled_nodes(LABEL))


async def cordon_only(host: JobHost, view: View, machines: Sequence[PeerId]) -> None:
    """Drain these machines, and uncordon all others that a rollout has cordoned. Raises KairosError."""
    drainer, names = await _drainer(host), _node_names(host, view, machines)
    for name in set(await drainer.labelled_nodes(LABEL)) - set(names):
        await drainer.uncordon(name, LABEL)
    results = await asyncio.gather(*(drainer.drain_labelled(name, LABEL) for name in names), return_exceptions=True)
    if error := next((each for each in results if each is not None), None):
        raise error


async def _drainer(host: JobHost) -> Drainer:
    if host.engine is None:
        raise FleetError("this machine has no Kubernetes engine, so it cannot drain a node")
    return await host.engine.drainer()


def _node_names(host: JobHost, view: View, machines: Sequence[PeerId]) -> list[str]:
    """Return the Kubernetes Node names of the machines to drain.

    Each machine reports its own name, so a worker that reports a master's name is refused.

    Other duplicates are drained. Otherwise any member could block the drain of another machine by reporting its name.
    """
    entries = host.published("peers")
    reported = {peer: entries[peer].get("node") for peer in view.names if peer in entries}
    names = {peer: safe_name(name, peer).lower() for peer, name in reported.items() if safe_name(name, peer) == name}
    of_masters = {names[peer] for peer in view.masters & names.keys()}
    for peer in machines:
        if peer not in names or (names[peer] in of_masters and peer not in view.masters):
            problem = "the node name of a master" if peer in names else "no valid node name"
            raise FleetError(
                f"cannot drain {view.name(peer)}, because that machine reports {problem}. To continue without the "
                f"machine: kairos rollout resume --skip {peer.short}"
            )
    return list(dict.fromkeys(names[peer] for peer in machines))
