"""Reads signed orders from the ledger, and chooses those that this node must publish in the ledger. No I/O.

Entries expire after a day, and the operator key is offline. So every node stores all orders and ensures that its ledger
has a copy of each: `orders/<hash of the order>/<publisher>`. If a copy is missing, the node publishes one after a delay
that differs between nodes. There is no elected publisher, because a malicious member could create identities until it
is elected. Such a member

- cannot delete or shadow a copy: only its author writes a key, and a copy counts only if its bytes match exactly;
- cannot crowd an order out: a full ledger still accepts a new order, and this node's own copies.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from itertools import islice

from kairos_core.errors import ProtocolError
from kairos_core.ledger.buckets import ORDERS
from kairos_core.ledger.entry import LEASE, Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop
from kairos_core.trust.signed_orders import Order, OrderBook

COPIES = 3
"""Copies of an order to keep; publishers withdraw any beyond this number. Each copy uses memory on every node."""

LEASE_LEFT = LEASE / 4
"""Seconds of lease that another node's copy needs to count. Live authors renew their copies much earlier."""

LEAST_WAIT = 2.0
"""The shortest delay, in seconds, before a missing copy of an order is published."""

WAIT_PER_NODE = 0.5
"""The delay grows by up to these seconds for each live node. With shorter delays more nodes publish the same order;
with longer ones new nodes wait longer."""

LONGEST_WAIT = 60.0
"""The most seconds that are added to LEAST_WAIT."""

MAX_COPIES_AT_ONCE = 32
"""Maximum entries that one `plan` call publishes: well below the ledger's burst limit per author."""


class OrderPublisher:
    """Keeps this node's store of signed orders (`OrderBook`) and the ledger in sync."""

    def __init__(self, ledger: Ledger, book: OrderBook, me: PeerId, is_open: Callable[[], bool] | None = None) -> None:
        """With `is_open`, the book takes the ledger's orders only in `plan`, and only while that returns True."""
        self.book = book
        self._is_open = is_open
        self._waiting: dict[str, Entry] = {}  # by key
        self._me = me
        self._drops = ledger.drops
        self._copies: dict[bytes, dict[str, Entry]] = {}  # by signed order, then by key
        self._due: dict[bytes, float] = {}  # when this node publishes an order that has no copy (monotonic)
        ledger.is_exempt = self._is_exempt
        ledger.follow(self._note)

    @property
    def next_plan(self) -> float:
        """The monotonic time at which this node must next publish a signed order that is missing from the ledger."""
        return min(self._due.values(), default=float("inf"))

    def give(self, raw: bytes) -> Order | None:
        """Store a signed order from the administrator, and schedule it for publishing. Raises ProtocolError."""
        order = self.book.take(raw)
        self._due[raw] = float("-inf")
        return order

    def plan(self, living: int, now: float, unix_now: float) -> dict[str, bytes | None]:
        """Return the signed orders that this node must now write to, or delete (None) from, the ledger's `orders`
        bucket.

        `living` is the number of live peers.
        """
        if self._waiting and self._is_open and self._is_open():
            while self._waiting:
                entry = self._waiting.popitem()[1]
                self._take(entry, entry.content)
        self.book.expire(unix_now)
        valid = dict.fromkeys(order.raw for order in self.book if not self.book.is_inherited(order))
        missing = (raw for raw in valid if not self._publishers(raw, unix_now))
        self._due = {raw: self._due[raw] if raw in self._due else now + self._wait(raw, living) for raw in missing}
        changes: dict[str, bytes | None] = {self._key(raw): raw for raw, due in self._due.items() if due <= now}
        for raw, copies in self._copies.items():
            for key in (key for key, entry in copies.items() if entry.author == self._me):
                if raw not in valid or self._me not in self._publishers(raw, unix_now)[:COPIES]:
                    changes[key] = None
        return dict(islice(changes.items(), MAX_COPIES_AT_ONCE))

    def _publishers(self, raw: bytes, unix_now: float) -> list[PeerId]:
        copies = self._copies.get(raw, {}).values()
        return sorted({e.author for e in copies if e.author == self._me or e.expires_at > unix_now + LEASE_LEFT})

    def _key(self, raw: bytes) -> str:
        return f"{hashlib.blake2b(raw, digest_size=8).hexdigest()}/{self._me}"

    def _wait(self, raw: bytes, living: int) -> float:
        share = int.from_bytes(hashlib.blake2b(raw, digest_size=2, key=self._me.public_key).digest()) / (1 << 16)
        return LEAST_WAIT + share * min(LONGEST_WAIT, WAIT_PER_NODE * living)

    def _note(self, entry: Entry, *, stands: bool) -> None:
        raw = _order_in(entry)
        if raw is None:
            return
        if not stands:
            self._waiting.pop(entry.key, None)
            copies = self._copies.get(raw, {})
            if copies.pop(entry.key, None) and not copies:
                del self._copies[raw]
        elif self._is_open is None or entry.author == self._me:
            self._take(entry, raw)
        else:
            self._waiting[entry.key] = entry

    def _take(self, entry: Entry, raw: bytes) -> None:
        try:
            self.book.take(raw)
        except ProtocolError:
            self._drops[Drop.BAD_ORDER] += 1
        else:
            self._copies.setdefault(raw, {})[entry.key] = entry
            if entry.author == self._me:
                self._due.pop(raw, None)

    def _is_exempt(self, entry: Entry, unix_now: float) -> bool:
        """Return True if this entry holds a signed order that the ledger must accept even when it is full.

        Each signed order may have two such entries.
        """
        raw = _order_in(entry)
        if raw is None or entry.author == self._me:
            return raw is not None
        try:
            order = self.book.check(raw)
        except ProtocolError:
            return False
        return order is not None and not order.is_over(unix_now)


def _order_in(entry: Entry) -> bytes | None:
    return entry.content if entry.bucket == ORDERS and isinstance(entry.content, bytes) else None
