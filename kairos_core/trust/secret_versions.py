"""Creates the signed orders for new versions of the network secret, and finds the current versions. No I/O.

    era    VERSION        {hash, nonce, follows, parts}   a new secret; `follows` lists all earlier versions
    seal   VERSION.N      {to, by, text, bridges}         part N of its recipients, in the format of `seal.seal_to`
    admit  VERSION.PEER   {to, by, text}                  one more recipient

A version takes effect once all its parts are known, so no node switches with an incomplete recipient list. The *heads*
are the versions without a successor: one, or several after rotations in two network partitions. Members derive their
keys from the secrets of all heads, so a machine that either rotation excluded stays excluded.

A secret is derived from the operator key and the version's nonce, so the administrator stores only the key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from kairos_core.crypto.identity import Identity, recipient_key_of
from kairos_core.crypto.seal import is_exchange_key, open_sealed, seal_to
from kairos_core.errors import ProtocolError
from kairos_core.model import PeerId
from kairos_core.trust.order_authors import Author, with_author
from kairos_core.trust.signed_orders import (
    ADMIT,
    ERA,
    SEAL,
    SECRET_VERSION_KINDS,
    Order,
    OrderBook,
    secret_version_of,
    sign_order,
)

ADOPTING = "operator/adopting"
"""The signed value that exists from the first change of `kairos operator adopt` to its last."""

VERSION_ID_BYTES = 8
"""Bytes of the secret's hash that form a version's ID. An order has room for the IDs of 1,900 earlier versions."""

RECIPIENTS_PER_PART = 100
"""Recipients in one `seal` order, at 104 bytes each; it must fit a ledger entry."""

NONCE = 16


def hash_of(secret: bytes) -> bytes:
    """Return the public hash of a network secret."""
    return hashlib.sha256(b"kairos era 1" + secret).digest()


def secret_version_id(secret: bytes) -> str:
    """Return the version ID of the given network secret."""
    return hash_of(secret)[:VERSION_ID_BYTES].hex()


def can_seal_to(peer: PeerId) -> bool:
    """Return True if a secret can be encrypted for this peer ID. A forged ID may not be a valid key."""
    return is_exchange_key(recipient_key_of(peer))


@dataclass(frozen=True)
class SecretVersion:
    """One version of the network's secret, as described by signed orders."""

    id: str
    hash: bytes
    nonce: bytes
    follows: frozenset[str]
    network: bytes
    seals: tuple[Order, ...] = field(default=(), repr=False)

    @cached_property
    def recipients(self) -> frozenset[PeerId]:
        """The peers for which this version of the secret is encrypted."""
        return frozenset(peer for seal in self.seals for peer in recipients_of(seal))

    @cached_property
    def bridges(self) -> frozenset[PeerId]:
        """The bridges that received this secret. Bridges are temporary, so the next rotation may omit them."""
        return frozenset(peer for seal in self.seals if seal.body.get("bridges") for peer in recipients_of(seal))

    def open(self, identity: Identity) -> bytes | None:
        """Return the secret if `identity` is a recipient or the operator key, otherwise None."""
        return next((secret for secret in self._candidates(identity) if hash_of(secret) == self.hash), None)

    def _candidates(self, identity: Identity) -> Iterator[bytes]:
        yield _secret(identity, self.network, self.nonce)
        name = str(identity.peer_id)
        key = identity.recipient_key()
        for seal in self.seals:
            with suppress(ProtocolError):
                yield open_sealed(name, key, seal.body, self.network + self.hash) or b""


@dataclass(frozen=True)
class SecretHistory:
    """A network's secret versions: the current ones (`heads`), sorted by ID, and the IDs of all earlier ones."""

    heads: tuple[SecretVersion, ...] = ()
    past: frozenset[str] = frozenset()

    @property
    def ids(self) -> frozenset[str]:
        """The IDs of all secret versions."""
        return self.past | {version.id for version in self.heads}

    @cached_property
    def recipients(self) -> frozenset[PeerId]:
        """The peers that are recipients of every current secret version."""
        return frozenset.intersection(*(version.recipients for version in self.heads)) if self.heads else frozenset()


def read_secret_history(book: OrderBook) -> SecretHistory:
    """Return the history of the network secret, using only versions whose signed orders have all arrived."""
    versions = [version for _, order in sorted(book.of(ERA).items()) if (version := _read_version(order, book))]
    past = frozenset(name for version in versions for name in version.follows)
    return SecretHistory(tuple(version for version in versions if version.id not in past), past)


def has_inherited_secret(book: OrderBook) -> bool:
    """Return True if the current network secret was created with a former operator key.

    The current operator key cannot derive such a secret.
    """
    return bool(book.former) and any(
        book.is_inherited(book.of(ERA)[version.id]) for version in read_secret_history(book).heads
    )


def orders_to_adopt(book: OrderBook) -> list[Order]:
    """Return the orders that were signed with a former operator key and can be signed again with the new key.

    Orders that distribute the network secret are excluded.
    """
    return [order for order in book if book.is_inherited(order) and order.kind not in SECRET_VERSION_KINDS]


def adoption_id(book: OrderBook) -> str:
    """Return the value of ADOPTING. It names the network, since a rebuild copies signed values into another one."""
    return f"{book.network.hex()} {book.operator}"


def is_adoption_unfinished(book: OrderBook) -> bool:
    """Return True if `kairos operator adopt` has begun for the current key, and has not come to its end."""
    return book.signed_values(ADOPTING).get("") == adoption_id(book)


def _read_version(order: Order, book: OrderBook) -> SecretVersion | None:
    match order.body:
        case {"hash": bytes(digest), "nonce": bytes(nonce), "follows": bytes(names), "parts": int(count)}:
            parts, admitted = (
                [o for o in book.of(kind).values() if secret_version_of(o) == order.subject] for kind in _SEALS
            )
            follows = frozenset(
                names[at : at + VERSION_ID_BYTES].hex() for at in range(0, len(names), VERSION_ID_BYTES)
            )
            if len(parts) >= count:
                return SecretVersion(order.subject, digest, nonce, follows, book.network, (*parts, *admitted))
    return None


_SEALS = (SEAL, ADMIT)


class SecretVersionSigner:
    """Signs the orders that create a secret version or approve a machine. `random` returns secure random bytes."""

    def __init__(
        self, key: Identity, book: OrderBook, random: Callable[[int], bytes], *, author: Author | None = None
    ) -> None:
        self._author = author
        self._key = key
        self._network = book.network
        self._random = random
        self.lineage = read_secret_history(book)

    def rotate(
        self, machines: Collection[PeerId], bridges: Collection[PeerId] = (), after: Iterable[str] = ()
    ) -> list[Order]:
        """Create a new network secret for these peers, replacing all versions. Raises ValueError if over a limit.

        `after` lists versions that have no orders: those in the token of a fleet that was reinstalled.
        """
        version = replace(self._new_version(self._random(NONCE)), follows=self.lineage.ids.union(after))
        bodies = [
            {**self._sealed(version, peers[at : at + RECIPIENTS_PER_PART]), "bridges": are_bridges}
            for peers, are_bridges in ((sorted(machines), False), (sorted(bridges), True))
            for at in range(0, len(peers), RECIPIENTS_PER_PART)
        ]
        parts = [self._sign(SEAL, f"{version.id}.{number}", body) for number, body in enumerate(bodies)]
        return [*parts, self._begin(version, len(parts))]

    def admit(self, peers: Iterable[PeerId]) -> list[Order]:
        """Encrypt the current secret versions for additional peers.

        A network that requires approval has no secret version until its first approval. That version has a fixed nonce,
        so that concurrent first approvals create the same one.
        """
        heads = self.lineage.heads or (self._new_version(bytes(NONCE)),)
        orders = [
            self._sign(ADMIT, f"{version.id}.{peer.public_key[:10].hex()}", self._sealed(version, [peer]))
            for peer in peers
            for version in heads
        ]
        return orders if self.lineage.heads else [*orders, self._begin(heads[0], 0)]

    def secrets(self) -> tuple[bytes, ...]:
        """Return the secrets of all current secret versions, to include in the token for new machines."""
        return tuple(_secret(self._key, self._network, version.nonce) for version in self.lineage.heads)

    def _new_version(self, nonce: bytes) -> SecretVersion:
        secret = _secret(self._key, self._network, nonce)
        return SecretVersion(secret_version_id(secret), hash_of(secret), nonce, self.lineage.ids, self._network)

    def _begin(self, version: SecretVersion, parts: int) -> Order:
        follows = bytes.fromhex("".join(sorted(version.follows)))
        return self._sign(
            ERA, version.id, {"hash": version.hash, "nonce": version.nonce, "follows": follows, "parts": parts}
        )

    def _sealed(self, version: SecretVersion, peers: Iterable[PeerId]) -> Mapping[str, Any]:
        keys = {str(peer): recipient_key_of(peer) for peer in peers}
        return seal_to(
            keys, _secret(self._key, self._network, version.nonce), self._network + version.hash, self._random(64)
        )

    def _sign(self, kind: str, subject: str, body: Mapping[str, Any]) -> Order:
        order = Order(kind, subject, 1, body)
        if self._author is not None and kind != SEAL:
            order = with_author(order, self._author)
        return sign_order(order, self._key, self._network)


def _secret(operator: Identity, network: bytes, nonce: bytes) -> bytes:
    return operator.secret("era", network + nonce)


def is_admission(order: Order) -> bool:
    """Return True if an order approves a machine, or begins the secret version of a network's first approval."""
    return order.kind == ADMIT or (order.kind == ERA and order.body.get("parts") == 0)


def recipients_of(order: Order) -> Iterator[PeerId]:
    """Yield the peers for which an order of the kind SEAL or ADMIT has the secret."""
    names = order.body.get("to")
    for name in names if isinstance(names, dict) else ():
        with suppress(ValueError):
            yield PeerId.parse(str(name))
