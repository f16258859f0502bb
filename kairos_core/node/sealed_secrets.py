"""Secrets in the ledger, encrypted for the peers that need them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from kairos_core.cluster.view import View
from kairos_core.crypto.seal import open_sealed, seal_to
from kairos_core.errors import ProtocolError
from kairos_core.gossip.state_machine import Gossip
from kairos_core.gossip.wire import tag_of
from kairos_core.ledger.buckets import SECRETS
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId


class SecretLedger(Protocol):
    """The part of the replica that `SealedSecrets` uses."""

    gossip: Gossip
    ledger: Ledger

    @property
    def me(self) -> PeerId: ...

    def get(self, bucket: str, key: str) -> Entry | None: ...

    def publish(self, bucket: str, key: str, value: Any) -> bool: ...


class SealedSecrets:
    """Reads and writes the encrypted secrets in the ledger. Their entry keys are `<cluster id>/<name>/<author>`."""

    def __init__(self, shelf: SecretLedger, random: Callable[[int], bytes]) -> None:
        """Set up access to the encrypted secrets. `random` must return cryptographically secure random bytes."""
        self._replica = shelf
        self._random = random
        self._key = shelf.gossip.identity.exchange_key("seal")
        self._public_key = self._key.public_key().public_bytes_raw()
        self._me = self._name(shelf.me)
        self._opened: dict[str, tuple[bytes, str | None]] = {}  # by place, for the entry of that id

    @property
    def public_key(self) -> bytes:
        """The public key that other nodes use to encrypt secrets for this node. It is published in `peers`."""
        return self._public_key

    def share(self, cluster_id: str, name: str, plaintext: str, recipients: Iterable[PeerId], view: View) -> None:
        """Publish a secret, encrypted for these peers and this node, unless the ledger already has it.

        An empty secret withdraws an earlier one; if there was none, nothing is written.
        """
        place = f"{cluster_id}/{name}/{self._replica.me}"
        to = {self._name(peer): view.nodes[peer].seal_key for peer in recipients if peer in view.nodes}
        to[self._me] = self.public_key
        current = self._replica.get(SECRETS, place)
        if current is None and not plaintext:
            return
        if current is not None and self._recipients_of(current) == set(to) and self._open(current) == plaintext:
            return
        sealed = seal_to(to, plaintext.encode(), self._context(place), self._random(64))
        self._replica.publish(SECRETS, place, sealed)

    def open(self, cluster_id: str, name: str, authors: Iterable[PeerId]) -> str | None:
        """Decrypt a secret from the first of `authors` that has shared it with this node; None if none has."""
        for author in authors:
            entry = self._replica.get(SECRETS, f"{cluster_id}/{name}/{author}")
            plaintext = self._open(entry) if entry else None
            if plaintext is not None:
                return plaintext
        return None

    def is_recipient(self, cluster_id: str, name: str, author: PeerId, peer: PeerId) -> bool:
        """Return True if `author` has shared a secret with `peer`."""
        entry = self._replica.get(SECRETS, f"{cluster_id}/{name}/{author}")
        to = entry.content.get("to") if entry and isinstance(entry.content, Mapping) else None
        return isinstance(to, Mapping) and self._name(peer) in to

    def _open(self, entry: Entry) -> str | None:
        """Decrypt an entry and cache the result: each controller run needs it, and key exchange is slow."""
        opened_id, plaintext = self._opened.get(entry.key, (b"", None))
        if opened_id != entry.id:
            plaintext = self._decrypt(entry)
            self._opened[entry.key] = (entry.id, plaintext)
        return plaintext

    def _decrypt(self, entry: Entry) -> str | None:
        if not isinstance(entry.content, Mapping):
            return None
        try:
            plaintext = open_sealed(self._me, self._key, entry.content, self._context(entry.key))
            return plaintext.decode() if plaintext is not None else None
        except (ProtocolError, UnicodeDecodeError):
            self._replica.gossip.drops["unseal"] += 1
            return None

    def _recipients_of(self, entry: Entry) -> set[str]:
        to = entry.content.get("to") if isinstance(entry.content, Mapping) else None
        return set(to) if isinstance(to, Mapping) else set()

    def _name(self, peer: PeerId) -> str:
        return tag_of(peer, self._replica.ledger.network).hex()

    def _context(self, place: str) -> bytes:
        return self._replica.ledger.network + place.encode()
