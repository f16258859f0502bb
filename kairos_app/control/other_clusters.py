"""Lists the nodes that share this agent's token and ledger, but belong to other clusters."""

from __future__ import annotations

from kairos_app.health.other_network_ids import examine_network_ids
from kairos_core.agent.agent import Node
from kairos_core.cluster.machine_lookup import MachineNames
from kairos_core.cluster.masters import roles
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import Finding, PeerId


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


def examine_other_clusters(node: Node) -> Finding | None:
    """Return a finding if this is a bridge that knows machines of its token, but none of its own network id."""
    if node.kind != "operator" or node.reconciler.actions.decision is not None:
        return None
    if any(each.kind == "node" for each in node.reconciler.look().nodes.values()):
        return None
    claimed = (each.other_cluster for each in machines_of_other_clusters(node).values())
    return examine_network_ids(node.reconciler.spec.rules.network_id, claimed, has_file=bool(node.config.paths))
