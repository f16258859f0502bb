"""Signed orders (instructions signed with the operator key), and the `OrderBook` that stores valid ones. No I/O.

    order  = msgpack [1, kind, subject, serial u64, body]
    signed = order | Ed25519("kairos order 1" | network id | order)

Any member may forward an order, and none can change it. Of two orders with the same kind and subject, the higher serial
wins. No order undoes a revocation. Orders of unknown kinds are stored and forwarded.

After the operator key is replaced, the orders that a node has saved stay in force there as *inherited* ones. Otherwise
it would forget its revocations and fall back to the first secret. A former key may be stolen, so its orders are never
accepted from the network, and any order of the current key replaces an inherited one.

In a network without an operator key, a key that is derived from the token signs. Every member has that key, so it signs
only values, and locks nobody out. Its orders are inherited like a former key's when the network gets an operator key.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from kairos_core.crypto.identity import Identity, is_signed_by
from kairos_core.errors import ProtocolError
from kairos_core.ledger.entry import SIGNATURE, pack, unpack
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop

REVOKE = "revoke"  # <peer id> {name, node, at}: this machine is no longer a member
ERA = "era"  # a new version of the network's secret
SEAL = "seal"  # that secret, sealed to machines
ADMIT = "admit"  # a pending machine is approved
ROLE = "role"  # <peer id> {role, leave, node}: the role of a node ("": automatic); `leave` removes the machine
LEAD = "lead"  # <peer id> {may}: this node may replace a lost master
GENERATION = "generation"  # <network id>/<generation> {a decision}: this is the cluster of that generation
OPERATOR = "operator"  # <peer id> {until}: this bridge gets the kubeconfig
GUEST = "guest"  # <public key> {name, routes, allow}: this stock WireGuard peer may use the VPN
ROUTES = "routes"  # <peer id> {routes}: this node may advertise these subnets
VALUE = "value"  # <key> {value}: a signed value, which no member can change; an empty body withdraws it
AUTHOR = "author"  # <kind>/<subject> {author, until}: who has given an order whose body cannot say so

ADOPTING_TOKEN = "operator/token-adoption"  # noqa: S105 - a name
"""The signed value that exists while `kairos operator adopt` takes over the token's orders."""

TOKEN_KEY = "backup"  # noqa: S105 - a name
"""The purpose for which `JobHost.network_secret` gives the token's key. Stored backups depend on this word."""

FORMAT = 1
MAX_ORDER = 16_000
"""Bytes of a signed order: it must fit the value of one ledger entry."""

SECRET_VERSION_KINDS = (ERA, SEAL, ADMIT)
"""The order kinds that describe a secret version. The secret is derived from the key that signed them."""

_CONTEXT = b"kairos order 1"


@dataclass(frozen=True, slots=True)
class Order:
    """One signed order. `raw` holds its signed bytes, and is empty before it is signed."""

    kind: str
    subject: str
    serial: int
    body: Mapping[str, Any] = field(default_factory=dict, repr=False)
    raw: bytes = field(default=b"", repr=False)

    @property
    def files(self) -> list[tuple[str, int]]:
        """The SHA-256, in hexadecimal, and the size of each file that this order names. See `Signer.set_value`."""
        return list(dict.fromkeys(_files_in(self.body)))

    def is_over(self, unix_now: float) -> bool:
        """Return True if the order's expiry time (`until`) has passed. A revocation never expires."""
        until = self.body.get("until")
        return self.kind != REVOKE and isinstance(until, int) and until <= unix_now


def _files_in(fields: Mapping[str, Any]) -> Iterator[tuple[str, int]]:
    for name, value in fields.items():
        if isinstance(value, Mapping):
            yield from _files_in(value)
        elif name == "files" and isinstance(value, list):
            for each in value:
                match each:
                    case [bytes(digest), int(size)] if len(digest) == 32:
                        yield digest.hex(), size


def sign_order(order: Order, key: Identity, network: bytes) -> Order:
    """Sign an order and return the signed copy. Raises ValueError if the order exceeds a limit."""
    text = pack([FORMAT, order.kind, order.subject, order.serial, dict(order.body)])
    if len(text) + SIGNATURE > MAX_ORDER:
        raise ValueError(
            f"cannot sign the order {order.kind} {order.subject}: it is oversized. It has {len(text) + SIGNATURE:,} "
            f"bytes, and an order holds at most {MAX_ORDER:,}"
        )
    try:
        return decode_order(text + key.sign(_CONTEXT + network + text))
    except ProtocolError as error:
        raise ValueError(f"cannot sign the order {order.kind} {order.subject}: {error}") from error


def decode_order(raw: bytes) -> Order:
    """Decode an order without verifying its signature. Raises ProtocolError (oversized, malformed)."""
    if len(raw) > MAX_ORDER:
        raise ProtocolError(Drop.OVERSIZED, "order")
    match unpack(raw[:-SIGNATURE]):
        case [int(version), str(kind), str(subject), int(serial), dict(body)] if version == FORMAT and serial >= 0:
            return Order(kind, subject, serial, body, raw)
    raise ProtocolError(Drop.MALFORMED, "order")


def secret_version_of(order: Order) -> str:
    """Return the ID of the secret version that a signed order is about. The order's kind is ERA, SEAL or ADMIT."""
    return order.subject.partition(".")[0]


def revoked_at(order: Order) -> float:
    """Return the time of a revocation. For an old-format order, use its serial number, which is a timestamp."""
    at = order.body.get("at")
    return at if isinstance(at, int) else order.serial / 1000


class OrderBook:
    """Stores a network's verified signed orders. The result does not depend on the sequence in which they arrive."""

    def __init__(
        self, operator: PeerId, network: bytes, former: Iterable[PeerId] = (), token_key: PeerId | None = None
    ) -> None:
        """Create an empty store of signed orders. `former` lists the operator keys trusted before `operator`.

        In a network without an operator key, `operator` is the `token_key`.
        """
        self.operator = operator
        self.token_key = token_key
        self.network = network
        self.former = tuple(key for key in former if key != operator)
        self._inherited: set[bytes] = set()
        self._from_token: set[bytes] = set()  # of the inherited ones
        self.revoked: frozenset[PeerId] = frozenset()
        self.version = 0
        """Increases with each change, so that callers can detect changes."""
        self.on_new: Callable[[Order], None] = lambda order: None
        """Called for each order that `take` stores."""
        self._past_versions: frozenset[str] = frozenset()
        self._orders: dict[str, dict[str, Order]] = {}

    def __iter__(self) -> Iterator[Order]:
        return (order for orders in self._orders.values() for order in orders.values())

    @property
    def has_operator_key(self) -> bool:
        """False if the token's key signs."""
        return self.operator != self.token_key

    def of(self, kind: str) -> Mapping[str, Order]:
        """Return the signed orders of one kind, keyed by their subject."""
        return self._orders.get(kind, {})

    def get(self, kind: str, subject: str) -> Order | None:
        """Return the current signed order of this kind for the given subject."""
        return self.of(kind).get(subject)

    def signed_values(self, prefix: str = "") -> dict[str, Any]:
        """Return the key-value pairs set by signed orders whose keys start with `prefix`. The prefix is removed."""
        found = (order for key, order in self.of(VALUE).items() if key.startswith(prefix) and "value" in order.body)
        return {order.subject.removeprefix(prefix): order.body["value"] for order in found}

    def export(self) -> dict[str, Any]:
        """Return the orders in JSON types, without those about the network's secret."""
        orders = [b64encode(each.raw).decode() for each in self if each.kind not in SECRET_VERSION_KINDS]
        return {"network": self.network.hex(), "orders": orders}

    def is_inherited(self, order: Order) -> bool:
        """Return True if this stored order was signed with a former operator key."""
        return order.raw in self._inherited

    def inherited_from_token(self) -> list[Order]:
        """Return the orders that remain from the time without an operator key."""
        return [order for order in self if order.raw in self._from_token] if self._from_token else []

    def is_signed_by_token(self, raw: bytes) -> bool:
        """Return True for an order that the token's key has signed, and may sign. Raises ProtocolError."""
        return self.token_key is not None and self._is_signed(self.token_key, raw)

    def restore(self, raw: bytes) -> None:
        """Load a signed order from this node's disk, even if a former key has signed it. Raises ProtocolError.

        Never call this method with data from a peer that may have such a key, and is not a master.
        """
        try:
            self.take(raw)
        except ProtocolError:
            if self.is_signed_by_token(raw):
                self._from_token.add(raw)
            elif not any(self._is_signed(key, raw) for key in self.former):
                raise
            self._inherit(decode_order(raw))

    def _inherit(self, order: Order) -> None:
        if order.kind != OPERATOR and self.get(order.kind, order.subject) is None:  # a grant ends with its key
            self._inherited.add(order.raw)
            self._keep(order)

    def check(self, raw: bytes) -> Order | None:
        """Verify and return a signed order; None if it or a newer version is already stored. Raises ProtocolError."""
        order = decode_order(raw)
        held = self.get(order.kind, order.subject)
        if held is not None and held.raw == raw:
            return None
        if held is not None and not self.is_inherited(held) and (held.serial, held.raw) > (order.serial, raw):
            return None
        if not self._is_signed(self.operator, raw):
            raise ProtocolError(Drop.BAD_ORDER)
        return None if self._is_obsolete(order) else order

    def take(self, raw: bytes) -> Order | None:
        """Verify and store a signed order; return it if it is new. Raises ProtocolError."""
        order = self.check(raw)
        if order is not None:
            self._keep(order)
            self.on_new(order)
        return order

    def retire(self, past_eras: frozenset[str]) -> None:
        """Mark these secret versions as superseded, so that their signed orders are no longer accepted or kept."""
        self._past_versions = past_eras

    def expire(self, unix_now: float) -> None:
        """Remove the signed orders that have expired or are obsolete."""
        for order in [order for order in self if order.is_over(unix_now) or self._is_obsolete(order)]:
            del self._orders[order.kind][order.subject]
            self.version += 1

    def _is_signed(self, key: PeerId, raw: bytes) -> bool:
        if key == self.token_key and decode_order(raw).kind not in (VALUE, AUTHOR):
            return False
        return is_signed_by(key, _CONTEXT + self.network + raw[:-SIGNATURE], raw[-SIGNATURE:])

    def _keep(self, order: Order) -> None:
        self._orders.setdefault(order.kind, {})[order.subject] = order
        if order.kind == REVOKE:
            with suppress(ValueError):
                self.revoked |= {PeerId.parse(order.subject)}
        self.version += 1

    def _is_obsolete(self, order: Order) -> bool:
        return order.kind in SECRET_VERSION_KINDS and secret_version_of(order) in self._past_versions
