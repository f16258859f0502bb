"""Finds machines that share an identity (a cloned disk), a name or a Kubernetes node address."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.situation import Situation
from kairos_core.model import Command, Finding, PeerId, Remedy, Role, Severity

REMEDY = Remedy(
    "switch the copy off. To use it as a new machine, erase its identity and its Kubernetes data; on the copy: ",
    Command("kairos uninstall --purge && kairos install"),
)

_SHOWN = 4
"""Maximum number of nodes that a message lists."""


def examine_copies(view: View) -> Iterator[Finding]:
    """Yield a finding for each live node whose identity is used by two machines."""
    for node in sorted(view.nodes.values(), key=lambda node: (node.name, node.peer)):
        if node.twin and node.peer in view.alive:
            effect = "one disk is a copy of the other. They share an address, and each gets a part of the packets"
            if node.twin_waits:
                effect = "the disk of the second is a copy. It stays out of the cluster, and keeps its data"
            message = f"{_place(node)} and {node.twin} have the same identity ({node.peer.short}): {effect}"
            yield Finding(
                "identity",
                Severity.WRONG,
                message,
                REMEDY,
                code="cloned-machine",
                subject=safe_name(node.name, node.peer),
            )


def examine_addresses(view: View) -> Iterator[Finding]:
    """Yield a finding for each node address that several live machines share, as with VirtualBox's first NIC."""
    alive = [node for peer, node in view.nodes.items() if peer in view.alive and node.kind == "node"]
    users: dict[str, set[PeerId]] = {}
    for node in alive:
        report = view.reports.get(node.peer, Report())
        if report.address and report.role not in ("", Role.NONE):
            users.setdefault(report.address, set()).add(node.peer)
    for address, there in sorted(users.items()):
        holders = there | {node.peer for node in alive if address in map(_host, node.addresses)}
        if len(holders) > 1:
            names = sorted(view.nodes[peer].name for peer in there)
            message = (
                f"Kubernetes uses the address {address} on {_listed(names)}, and {len(holders)} machines have it: "
                "each of them reaches only itself at that address"
            )
            remedy = (
                "on those nodes, set a unique address with --node-ip in k3s.args and k3s-agent.args, and "
                "restart the agent"
            )
            yield Finding("addresses", Severity.WRONG, message, remedy, code="duplicate-node-address", subject=address)


def examine_namesakes(it: Situation) -> Iterator[Finding]:
    """Yield a note for each machine that has the name of a removed one, but has not taken over from it."""
    for peer in sorted(it.removed)[:_SHOWN]:
        if advice := it.replacement_advice(peer):
            message = f"a new machine is named {it.name_of(peer)}, but has not taken over from the old one"
            yield Finding("namesake", Severity.NOTE, message, advice, code="namesake-waiting", subject=it.name_of(peer))


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:_SHOWN]) + (", …" if len(names) > _SHOWN else "")


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _place(node: NodeEntry) -> str:
    host = _host(node.addresses[0]) if node.addresses else ""
    return f"{node.name} ({host})" if host else node.name
