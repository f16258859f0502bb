"""Builds a node's desired Kubernetes configuration (the engine plan), and chooses its join tokens. No I/O."""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.durable_state import ClusterTokens
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.joining.join_target import find_rejoin, remembered
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.model import Join, NodePlan, Role
from kairos_core.settings import SecretStr


def with_plan(base: Actions, view: View, spec: Spec, decision: Decision, join: Join | None) -> Actions:
    """Add this node's Kubernetes configuration (engine plan) to the actions. `join` is None on the first master."""
    attachment = base.local.attachment
    role = base.role
    assert attachment is not None
    assert role is not None
    rejoin = find_rejoin(view, decision, base.local) if role is Role.CLUSTER_INIT else None
    server = (join.vpn_server or join.server) if join else rejoin
    base = replace(base, local=remembered(base.local, server, view, decision))
    plan = NodePlan(
        role=role,
        node_name=base.local.durable.node_name or spec.name,
        attachment=attachment if role.is_master else replace(attachment, manifests=()),
        cluster_token=None if join else _cluster_token(base.local, spec, decision),
        join=join,
        rejoin=rejoin,
        datastore=spec.datastore if role.is_master else None,
        tls_names=base.local.tls_names if role.is_master else (),
        worker_token=_worker_token(base.local, decision, joins=join is not None) if role.is_master else None,
        revocations=len(view.revoked) if role.is_master else 0,
        pod_ranges=() if role.is_master else _pod_ranges(view, decision),
        lacks_reserve=_lacks_reserve(view, decision),
        new_cluster=_name_of_data(decision) if base.local.durable.is_moving else "",
    )
    return replace(base, plan=plan)


def _name_of_data(decision: Decision) -> str:
    return f"{decision.cluster_id}/{decision.origin}" if decision.origin else decision.cluster_id


def _pod_ranges(view: View, decision: Decision) -> tuple[str, ...]:
    masters = roles.masters(view, decision)
    servers = (each for each in view.servers if each.cluster_id == decision.cluster_id and each.peer in masters)
    return max((each.pod_ranges for each in servers), default=())


def _lacks_reserve(view: View, decision: Decision) -> bool:
    """Return True if a master keeps no memory back. During a restore, the former masters decide."""
    masters = roles.masters(view, decision)
    servers = [each for each in view.servers if each.cluster_id == decision.cluster_id]
    deciding = [each for each in servers if each.peer in masters] or servers
    return any(each.lacks_reserve for each in deciding)


def _cluster_token(local: LocalState, spec: Spec, decision: Decision) -> SecretStr:
    """Return the token with which the first master starts Kubernetes: the rotated one if any, else the original."""
    rotated = local.join_token
    tokens = _tokens_of(local, decision)
    if rotated and rotated.rotation:
        return rotated.text
    return tokens.masters if tokens else spec.cluster_token(decision.cluster_id)


def _worker_token(local: LocalState, decision: Decision, *, joins: bool) -> SecretStr | None:
    """Return the worker join token for this master. All masters must use the same one."""
    tokens = _tokens_of(local, decision)
    if joins:
        return local.worker_token
    return tokens.workers if tokens else None


def _tokens_of(local: LocalState, decision: Decision) -> ClusterTokens | None:
    tokens = local.durable.tokens
    return tokens if tokens and tokens.cluster_id == decision.cluster_id else None


def first_tokens(local: LocalState, spec: Spec, decision: Decision) -> ClusterTokens | None:
    """Return the join tokens for the first master to save: random ones for a new cluster, else the existing ones."""
    saved = local.durable.tokens
    shared = local.join_token
    if local.durable.intent == decision.cluster_id or spec.make_token is None:
        return saved
    if decision.continues is None:
        return ClusterTokens(decision.cluster_id, masters=spec.make_token(), workers=spec.make_token())
    if saved is not None and saved.cluster_id == decision.cluster_id:
        return saved
    return ClusterTokens(decision.cluster_id, shared.text, local.worker_token) if shared else None
