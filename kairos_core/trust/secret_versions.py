"""Eras of the network's secret: the orders that begin one, and which of them hold now. Pure.

    era    ERA          {hash, nonce, follows, parts}   a new secret; `follows` names all earlier eras
    seal   ERA.N        {to, by, text, bridges}         part N of its recipients, as `seal.seal_to` makes it
    admit  ERA.PEER     {to, by, text}                  one more recipient

An era counts once all its parts are known, so no node switches on half a list. The *heads* are the eras that none
follows: one, or several after rotations in two parts of a split network. Members make their keys from the secrets of
all heads, so a machine that either rotation left out stays out.

A secret is derived from the operator's key and the era's nonce: the operator keeps nothing but the key.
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
from kairos_core.trust.signed_orders import ADMIT, ERA, OF_ERAS, SEAL, Order, OrderBook, era_of, sign_order

ERA_ID = 8
"""Bytes of the secret's hash that name an era. An order has room for the names of 1,900 earlier ones."""

RECIPIENTS_PER_PART = 100
"""Recipients in one `seal` order, at 104 bytes each; it must fit a ledger entry."""

NONCE = 16


def hash_of(secret: bytes) -> bytes:
    """Return the public hash of an era's secret."""
    return hashlib.sha256(b"kairos era 1" + secret).digest()


def era_id(secret: bytes) -> str:
    """Return the name of the era with this secret."""
    return hash_of(secret)[:ERA_ID].hex()


def can_seal_to(peer: PeerId) -> bool:
    """Say whether a peer id is a key to which a secret can be sealed; an invented one may not be."""
    return is_exchange_key(recipient_key_of(peer))


@dataclass(frozen=True)
class SecretVersion:
    """One secret of the network, as the operator's orders describe it."""

    id: str
    hash: bytes
    nonce: bytes
    follows: frozenset[str]
    network: bytes
    seals: tuple[Order, ...] = field(default=(), repr=False)

    @cached_property
    def recipients(self) -> frozenset[PeerId]:
        """The peers to which the secret is sealed."""
        return frozenset(peer for seal in self.seals for peer in _peers(seal.body.get("to")))

    @cached_property
    def bridges(self) -> frozenset[PeerId]:
        """The recipients that were bridges. They do not come back, so the next era need not wait for them."""
        return frozenset(
            peer for seal in self.seals if seal.body.get("bridges") for peer in _peers(seal.body.get("to"))
        )

    def open(self, identity: Identity) -> bytes | None:
        """Return the secret as a recipient or as the operator; None for anybody else."""
        return next((secret for secret in self._candidates(identity) if hash_of(secret) == self.hash), None)

    def _candidates(self, identity: Identity) -> Iterator[bytes]:
        yield _secret(identity, self.network, self.nonce)
        name, key = str(identity.peer_id), identity.recipient_key()
        for seal in self.seals:
            with suppress(ProtocolError):
                yield open_sealed(name, key, seal.body, self.network + self.hash) or b""


@dataclass(frozen=True)
class SecretHistory:
    """The eras of a network: the heads, sorted by name, and the names of all that they follow."""

    heads: tuple[SecretVersion, ...] = ()
    past: frozenset[str] = frozenset()

    @property
    def ids(self) -> frozenset[str]:
        """The names of all eras."""
        return self.past | {era.id for era in self.heads}

    @cached_property
    def recipients(self) -> frozenset[PeerId]:
        """The peers to which all heads are sealed."""
        return frozenset.intersection(*(era.recipients for era in self.heads)) if self.heads else frozenset()


def read_lineage(book: OrderBook) -> SecretHistory:
    """Read the eras whose orders are complete."""
    eras = [era for _, order in sorted(book.of(ERA).items()) if (era := _read_era(order, book))]
    past = frozenset(name for era in eras for name in era.follows)
    return SecretHistory(tuple(era for era in eras if era.id not in past), past)


def has_inherited_secret(book: OrderBook) -> bool:
    """Return True if a former operator's key made the current secret, so that the present key cannot derive it."""
    return bool(book.former) and any(book.is_inherited(book.of(ERA)[era.id]) for era in read_lineage(book).heads)


def orders_to_adopt(book: OrderBook) -> list[Order]:
    """Return the inherited orders that the present key can sign again. A secret is replaced by a rotation instead."""
    return [order for order in book if book.is_inherited(order) and order.kind not in OF_ERAS]


def _read_era(order: Order, book: OrderBook) -> SecretVersion | None:
    match order.body:
        case {"hash": bytes(digest), "nonce": bytes(nonce), "follows": bytes(names), "parts": int(count)}:
            parts, admitted = ([o for o in book.of(kind).values() if era_of(o) == order.subject] for kind in _SEALS)
            follows = frozenset(names[at : at + ERA_ID].hex() for at in range(0, len(names), ERA_ID))
            if len(parts) >= count:
                return SecretVersion(order.subject, digest, nonce, follows, book.network, (*parts, *admitted))
    return None


_SEALS = (SEAL, ADMIT)


class SecretVersionSigner:
    """Makes the operator's orders that begin an era or admit a machine. `random` gives cryptographic random bytes."""

    def __init__(self, key: Identity, book: OrderBook, random: Callable[[int], bytes]) -> None:
        self._key, self._network, self._random = key, book.network, random
        self.lineage = read_lineage(book)

    def rotate(
        self, machines: Collection[PeerId], bridges: Collection[PeerId] = (), after: Iterable[str] = ()
    ) -> list[Order]:
        """Begin an era that follows all known ones, sealed to these peers. Raises ValueError over a limit.

        `after` names eras without orders: those in the token of a fleet that was installed anew.
        """
        era = replace(self._new_era(self._random(NONCE)), follows=self.lineage.ids.union(after))
        bodies = [
            {**self._sealed(era, peers[at : at + RECIPIENTS_PER_PART]), "bridges": are_bridges}
            for peers, are_bridges in ((sorted(machines), False), (sorted(bridges), True))
            for at in range(0, len(peers), RECIPIENTS_PER_PART)
        ]
        parts = [self._sign(SEAL, f"{era.id}.{number}", body) for number, body in enumerate(bodies)]
        return [*parts, self._begin(era, len(parts))]

    def admit(self, peers: Iterable[PeerId]) -> list[Order]:
        """Seal the secrets of all heads to more peers.

        A network that asks for approval has no era until its first admission. That era has a fixed nonce, so that
        first admissions in two places begin the same one.
        """
        heads = self.lineage.heads or (self._new_era(bytes(NONCE)),)
        orders = [
            self._sign(ADMIT, f"{era.id}.{peer.public_key[:10].hex()}", self._sealed(era, [peer]))
            for peer in peers
            for era in heads
        ]
        return orders if self.lineage.heads else [*orders, self._begin(heads[0], 0)]

    def secrets(self) -> tuple[bytes, ...]:
        """Return the secrets of all heads, for the token of new machines."""
        return tuple(_secret(self._key, self._network, era.nonce) for era in self.lineage.heads)

    def _new_era(self, nonce: bytes) -> SecretVersion:
        secret = _secret(self._key, self._network, nonce)
        return SecretVersion(era_id(secret), hash_of(secret), nonce, self.lineage.ids, self._network)

    def _begin(self, era: SecretVersion, parts: int) -> Order:
        follows = bytes.fromhex("".join(sorted(era.follows)))
        return self._sign(ERA, era.id, {"hash": era.hash, "nonce": era.nonce, "follows": follows, "parts": parts})

    def _sealed(self, era: SecretVersion, peers: Iterable[PeerId]) -> Mapping[str, Any]:
        keys = {str(peer): recipient_key_of(peer) for peer in peers}
        return seal_to(keys, _secret(self._key, self._network, era.nonce), self._network + era.hash, self._random(64))

    def _sign(self, kind: str, subject: str, body: Mapping[str, Any]) -> Order:
        return sign_order(Order(kind, subject, 1, body), self._key, self._network)


def _secret(operator: Identity, network: bytes, nonce: bytes) -> bytes:
    return operator.secret("era", network + nonce)


def _peers(names: object) -> Iterator[PeerId]:
    for name in names if isinstance(names, dict) else ():
        with suppress(ValueError):
            yield PeerId.parse(str(name))
