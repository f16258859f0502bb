"""Chooses the secrets that a master shares in encrypted form, and their recipients. No I/O.

If workers have their own join token, only masters get the masters' token, which grants admin access:

    server-token   joins masters; encrypted for masters
    worker-token   joins only workers; encrypted for every node. Masters start their server with it

An engine without a separate worker token has one token for all: `join-token`, encrypted for every node.
"""

from __future__ import annotations

from collections.abc import Mapping

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.model import EngineStatus, PeerId, Role
from kairos_core.settings import SecretStr

# The names under which masters share secrets in the ledger.
SERVER_TOKEN = "server-token"  # noqa: S105
WORKER_TOKEN = "worker-token"  # noqa: S105
JOIN_TOKEN = "join-token"  # noqa: S105
KUBECONFIG = "kubeconfig"

Share = Mapping[str, tuple[PeerId, ...]]
"""The recipients of each secret, by its name in the ledger."""


def tokens_to_share(view: View, decision: Decision, local: LocalState) -> Share:
    """Return the join tokens that this master encrypts and shares, each with its recipients."""
    nodes = {peer: node for peer, node in view.nodes.items() if node.kind == "node" and peer != view.me}
    members = {peer for peer in nodes if view.wish_of(peer) is not Role.NONE}
    if local.engine.worker_token is None and local.worker_token is None:
        return {JOIN_TOKEN: tuple(sorted(members))}
    masters = members & roles.masters(view, decision)
    return {SERVER_TOKEN: tuple(sorted(masters)), WORKER_TOKEN: tuple(sorted(members)), JOIN_TOKEN: ()}


def text_to_share(name: str, share: Share, engine: EngineStatus, token: str) -> str | None:
    """Return the text of a secret to share; None if there is none yet, or "" to withdraw an earlier one.

    `token` is the masters' join token in its shared form. Other nodes get it only if there is no worker token.
    """
    if name == KUBECONFIG:
        return _text(engine.kubeconfig)
    if name == WORKER_TOKEN:
        return _worker_token(engine)
    if name == JOIN_TOKEN and SERVER_TOKEN in share:
        return ""  # the cluster may have had one token for all
    return token or None


def _worker_token(engine: EngineStatus) -> str:
    """Return the workers' join token, unless the engine has wrongly reported admin credentials in its place."""
    text = _text(engine.worker_token) or ""
    return "" if text == _text(engine.kubeconfig) or "client-key-data" in text else text


def _text(secret: SecretStr | None) -> str | None:
    return secret.get_secret_value() if secret else None
