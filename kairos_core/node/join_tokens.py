"""Reads and writes the join tokens that masters share through `SealedSecrets`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.joining.join_token_versions import JoinToken, newest, own_token
from kairos_core.cluster.joining.secret_distribution import JOIN_TOKEN, SERVER_TOKEN, WORKER_TOKEN, Share, text_to_share
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.model import EngineStatus, PeerId
from kairos_core.node.sealed_secrets import SealedSecrets
from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class JoinTokens:
    """The join tokens that this node can decrypt: the master join token from each master, and the worker join token."""

    of_masters: Mapping[PeerId, JoinToken] = field(default_factory=dict)
    of_workers: SecretStr | None = None

    @classmethod
    def read(cls, vault: SealedSecrets, view: View, decision: Decision | None) -> JoinTokens:
        """Decrypt the join tokens that the elected cluster's masters share. `vault` holds the sealed secrets."""
        if decision is None:
            return cls()
        masters = roles.masters(view, decision)
        authors = masters - roles.outdated_masters(view, decision)
        found = {peer: _of_master(vault, decision.cluster_id, peer) for peer in authors}
        ranked = sorted(authors, key=lambda peer: (peer not in view.alive, peer != decision.init, peer))
        if view.me in masters:
            workers = vault.open(decision.cluster_id, WORKER_TOKEN, ranked)
        else:
            workers = _of_worker(vault, decision.cluster_id, ranked)
        return cls({peer: token for peer, token in found.items() if token}, SecretStr(workers) if workers else None)

    def newest(self, me: PeerId, decision: Decision | None) -> JoinToken | None:
        """Return the newest of the join tokens with which a master can join the cluster."""
        return newest(self.of_masters, me, decision.init) if decision else None

    def text(self, name: str, share: Share, engine: EngineStatus, me: PeerId) -> str | None:
        """Return the text of a secret that this master shares; None while there is none."""
        others = [token for peer, token in self.of_masters.items() if peer != me]
        joins = engine.join_token
        own = own_token(joins, self.of_masters.get(me), others).encode() if joins else ""
        return text_to_share(name, share, engine, own)


def _of_worker(vault: SealedSecrets, cluster_id: str, masters: Sequence[PeerId]) -> str | None:
    """Return the worker join token from the first master in the list that shares any token.

    Return None if that master shares no worker token.
    """
    for author in masters:
        text = vault.open(cluster_id, WORKER_TOKEN, [author])
        if text or vault.open(cluster_id, JOIN_TOKEN, [author]):
            return text
    return None


def _of_master(vault: SealedSecrets, cluster_id: str, author: PeerId) -> JoinToken | None:
    """Return the master join token that `author` shares. If there are two, return the more recently rotated one.

    The server token counts only together with the worker token, because a master starts its server with both.
    """
    texts = [vault.open(cluster_id, JOIN_TOKEN, [author])]
    if vault.open(cluster_id, WORKER_TOKEN, [author]) is not None:
        texts.insert(0, vault.open(cluster_id, SERVER_TOKEN, [author]))
    return max((JoinToken.decode(text) for text in texts if text), key=lambda token: token.rotation, default=None)
