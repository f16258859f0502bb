"""Lists the nodes that share this agent's token and ledger, but belong to other clusters."""

from __future__ import annotations

from kairos_core.agent.agent import Node
from kairos_core.cluster import roles
from kairos_core.cluster.machine_lookup import MachineNames
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import PeerId


def machines_of_other_clusters(node: Node) -> dict[PeerId, MachineNames]:
    """Return the nodes with another network id, also those that have been offline for days. Bridges are left out."""
    claims = {}
    for row in node.enrollment.describe()["members"] if node.enrollment else ():
        if not row["is_bridge"]:
            claims[PeerId.parse(row["peer"])] = (row["name"], row["network_id"])
    for entry in node.driver.entries(PEERS):
        content = entry.content
        if isinstance(content, dict) and content.get("kind") != "operator":
            claims[entry.author] = (str(content.get("name", "")), str(content.get("network_id", "")))

    view = node.reconciler.look()
    decision = node.reconciler.actions.decision
    own = set(view.nodes)
    if decision is not None:  # a stolen master must not escape its revocation by reporting another network id
        own.update(roles.masters(view, decision))
    return {
        peer: MachineNames(peer=str(peer), name=name, other_cluster=network_id)
        for peer, (name, network_id) in claims.items()
        if peer not in own and network_id not in ("", node.reconciler.spec.rules.network_id)
    }
