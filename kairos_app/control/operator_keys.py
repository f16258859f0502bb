"""Compares this node's operator key with those of the other members, and finds changes that it has not signed.

Only a member with a key has a proof in its entry of the bucket `peers`, and the proof depends on the key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kairos_app.health.operator_keys import UNCONFIRMED, Difference, KeyComparison
from kairos_core.agent.agent import Node
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.ledger.buckets import DECISIONS, PEERS
from kairos_core.model import Command, Finding, PeerId, Remedy, Severity
from kairos_core.trust.proof import PROOF


def compare_keys(node: Node) -> KeyComparison:
    """Return this node's key, and the members that disagree."""
    view = node.reconciler.look()
    found = {peer: _difference(node, view, peer) for peer in view.nodes if peer != view.me}
    return KeyComparison(
        view=view,
        key=node.job_host.operator,
        differences={peer: difference for peer, difference in found.items() if difference},
    )


def describe_disagreement(node: Node) -> Mapping[str, Any] | None:
    """Return the field `disagreement` of `GET /api/v1/orders`, or None if all machines agree with this node."""
    comparison = compare_keys(node)
    message = comparison.describe_machines()
    if not message:
        return None
    decision = node.reconciler.actions.decision
    masters = comparison.shared_by(roles.masters(comparison.view, decision)) if decision else None
    return {"message": message, "masters": masters}


def examine_unsigned_change(node: Node) -> Finding | None:
    """Return a finding if the cluster was restored or moved before it had a key, and no order has confirmed that since.

    A member with the key follows only signed changes, so a bridge or a new machine would turn to the former masters.
    """
    view = node.reconciler.look()
    if view.mandate is None or view.mandate.histories.last_generation > 1:
        return None
    network_id = node.reconciler.spec.rules.network_id
    claims = (entry.key.split("/") for entry in node.driver.entries(DECISIONS) if entry.author in view.alive)
    if not any(key[0] == network_id and key[1:2] != ["1"] for key in claims):
        return None
    if compare_keys(node).has_machine_with_other_key():  # that key may have signed the change
        return None
    message = "the cluster was restored or changed without the operator key, so bridges and new machines cannot follow"
    remedy = Remedy("with the name of a master, run on the laptop: ", Command("kairos cluster confirm NODE"))
    return Finding("operator key", Severity.WRONG, message, remedy, kind=UNCONFIRMED)


def _difference(node: Node, view: View, peer: PeerId) -> Difference | None:
    entry = node.driver.get(PEERS, str(peer))
    if entry is None or not isinstance(entry.content, dict):
        return None
    if node.enrollment is None:
        return Difference.OTHER_KEY if PROOF in entry.content else None
    if PROOF not in entry.content:
        return Difference.NO_KEY
    return Difference.OTHER_KEY if node.enrollment.has_other_key(entry, is_alive=peer in view.alive) else None
