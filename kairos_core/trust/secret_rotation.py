"""Switches a node's keys to the network secret from signed orders, and checks which peers have that secret. No I/O.

The node never saves the secret: it decrypts the saved orders at each start. A node that cannot decrypt all current
secret versions is *pending approval*. It then uses a key of its own, because an attacker may have the old one.
"""

from __future__ import annotations

import hmac

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms
from kairos_core.errors import ProtocolError
from kairos_core.ledger.entry import Entry, pack, unpack
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop
from kairos_core.trust.proof import PROOF, compute_proof
from kairos_core.trust.secret_versions import (
    SecretHistory,
    has_inherited_secret,
    read_secret_history,
    secret_version_id,
)
from kairos_core.trust.signed_orders import ERA, REVOKE, OrderBook

_MEMBERSHIP = "membership"


class SecretRotation:
    """Tracks the network secrets that a node has. Call `update` at startup and after new signed orders are saved."""

    def __init__(self, keyring: Keyring, book: OrderBook, terms: Terms, *identities: Identity) -> None:
        """Set up the rotation of the network secret.

        `identities` are the private keys that can decrypt a new secret: the node's key and, in `kairos bridge`, the
        operator key.
        """
        self.book = book
        self.lineage = SecretHistory()
        self.is_waiting = False
        self.eras: tuple[str, ...] = ()
        """The IDs of the secret versions that form the current secret; empty until the first rotation or approval."""
        self.is_inherited = False
        """True if the current secret was created with a former operator key."""
        self.needs_approval = terms.approve
        self.keyring = keyring
        self._identities = identities
        self._proof_keys = {keyring.secret(_MEMBERSHIP)}  # of each network secret that this process has had
        self._of_token = {secret_version_id(secret): secret for secret in terms.secrets}

    def update(self) -> bool:
        """Read the signed orders again; return True if the keyring has switched to another network secret."""
        before = self.keyring.switches
        secrets = self._secrets()
        self.eras = tuple(sorted(secrets))
        self.is_inherited = has_inherited_secret(self.book)
        self.is_waiting = None in secrets.values() or (self.needs_approval and not secrets)
        if self.is_waiting:
            self.keyring.switch(self._identities[0].secret("waiting", self.book.network))
        elif secrets:
            self.keyring.switch(b"".join(secrets[name] or b"" for name in self.eras))
        self._proof_keys.add(self.keyring.current_secret(_MEMBERSHIP))
        return self.keyring.switches != before

    def _secrets(self) -> dict[str, bytes | None]:
        lineage = read_secret_history(self.book)
        if not self._of_token.keys() <= lineage.ids:  # the token is newer than these orders
            return dict(self._of_token)
        self.lineage = lineage
        self.book.retire(lineage.past)
        return {
            version.id: self._of_token.get(version.id) or next(filter(None, map(version.open, self._identities)), None)
            for version in lineage.heads
        }

    def proof(self, peer: PeerId, operator: PeerId | None = None) -> bytes:
        """Return the code (HMAC) by which a peer proves that it has the current network secret.

        The code also shows that the peer trusts the operator key `operator`, by default the key that this node trusts.
        """
        return compute_proof(self.keyring.current_secret(_MEMBERSHIP), operator or self.book.operator, peer)

    def has_other_key(self, introduction: Entry, *, is_alive: bool) -> bool:
        """Return True if the proof in a `peers` entry shows that its author trusts another operator key.

        The proof of an offline member may instead be from a network secret that this node has never had.
        """
        expected = [compute_proof(key, self.book.operator, introduction.author) for key in self._proof_keys]
        if introduction.content[PROOF] in expected:
            return False
        return is_alive or not self.eras or any(self.is_proven(introduction, key) for key in self.book.former)

    def is_proven(self, introduction: Entry | None, operator: PeerId | None = None) -> bool:
        """Return True if a `peers` entry proves that its author has the current secret."""
        if introduction is None or not isinstance(introduction.content, dict):
            return False
        proof = introduction.content.get(PROOF)
        return isinstance(proof, bytes) and hmac.compare_digest(proof, self.proof(introduction.author, operator))

    def counts(self, peer: PeerId, introduction: Entry | None) -> bool:
        """Return True if a peer has proved that it has the current network secret, or is a recipient of that secret.

        A machine that was partitioned during a rotation may bring entries of identities that an attacker created with
        the old token; those meet neither condition. A member may still trust a former operator key.
        """
        keys = (self.book.operator, *self.book.former)
        return not self.eras or peer in self.lineage.recipients or any(self.is_proven(introduction, k) for k in keys)

    def bundle(self) -> bytes:
        """Encode the signed orders that enrolling machines fetch: the current secret versions and the revocations.

        A reader stops at the first order signed by another key, so inherited orders and others are never mixed.
        """
        heads = self.lineage.heads
        orders = [order for version in heads for order in (self.book.of(ERA)[version.id], *version.seals)]
        orders += self.book.of(REVOKE).values()
        raws = sorted(order.raw for order in orders if self.book.is_inherited(order) == self.is_inherited)
        return pack(raws) if heads else b""


def decode_bundle(bundle: bytes) -> list[bytes]:
    """Decode an enrollment bundle into signed orders, without verifying them. Raises ProtocolError (malformed)."""
    raws = unpack(bundle)
    if not isinstance(raws, list) or not all(isinstance(raw, bytes) for raw in raws):
        raise ProtocolError(Drop.MALFORMED, "enrollment orders")
    return raws
