"""Keeps the operator's orders in the ledger and on the disk, and lets the node obey them after the save."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf

from kairos_core.drops import Drop
from kairos_core.errors import ControlError, ProtocolError
from kairos_core.ledger.buckets import ORDERS
from kairos_core.ledger.entry import Entry
from kairos_core.node.replica import HOUSEKEEPING, Replica
from kairos_core.trust.order_publisher import OrderPublisher
from kairos_core.trust.signed_orders import REVOKE, OrderBook

REST = 0.2
"""Seconds between two looks at the orders. Stops a member that changes its copies all the time from keeping us busy;
raising it delays an order that follows another."""


class SignedOrders:
    """The orders that one node knows."""

    def __init__(self, replica: Replica, book: OrderBook, obey: Callable[[], None]) -> None:
        """`book` holds the saved orders. `obey` is called once after each change of it."""
        self.book, self._replica, self._obey = book, replica, obey
        self._saved = self._obeyed = book.version
        self._rests_until, self._is_due = -inf, True
        self._carrier = OrderPublisher(replica.ledger, book, replica.me)
        replica.ledger.follow(self._note)
        self._ban()

    def take(self, raws: Iterable[bytes]) -> None:
        """Take orders from any source. The first false one is counted and ends the reading: each costs a signature."""
        try:
            for raw in raws:
                self.book.take(raw)
        except ProtocolError:
            self._replica.ledger.drops[Drop.BAD_ORDER] += 1
        self._save()
        self._look_soon()

    def give(self, raws: Sequence[bytes]) -> None:
        """Take all of the operator's orders or none; publish and save them. Raises ControlError."""
        try:
            for raw in raws:
                self.book.check(raw)
        except ProtocolError:
            raise ControlError(
                f"an order is damaged, or not signed for this network by its operator's key {self.book.operator}, so "
                "none was taken. See which key you have: kairos operator show"
            ) from None
        for raw in raws:
            self._carrier.give(raw)
        self._carry()  # first: an order may change the network's secret, and the others do not have the new one yet
        self._save()
        self._look_soon()

    def saved(self, *, is_on_disk: bool) -> None:
        """Obey `Ready.orders` after their save. Orders hold even where the disk is full; the save is tried again."""
        if is_on_disk:
            self._saved = self.book.version
        if self._obeyed != self.book.version:
            self._obeyed = self.book.version
            self._ban()
            self._obey()

    def next_timer(self) -> float:
        """Return when `handle_timer` is due."""
        if self._is_due:
            return self._rests_until
        return max(self._rests_until, min(self._rests_until + HOUSEKEEPING, self._carrier.next_plan))

    def handle_timer(self) -> None:
        """Publish the orders that the ledger lacks, and save those that came by the ledger."""
        self._rests_until, self._is_due = self._replica.now + REST, False
        self._carry()
        self._save()

    def _save(self) -> None:
        if self._saved != self.book.version:
            self._replica.output.orders = [order.raw for order in self.book]

    def _look_soon(self) -> None:
        self._is_due = self._replica.output.is_changed = True

    def _ban(self) -> None:
        self._replica.gossip.ban(self.book.revoked)
        self._replica.screen.hide(REVOKE, self.book.revoked)
        self._replica.output.is_changed = True

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.bucket == ORDERS:
            self._look_soon()

    def _carry(self) -> None:
        living = len(self._replica.gossip.membership.alive_peers)
        for key, value in self._carrier.plan(living, self._replica.now, self._replica.unix_now).items():
            self._replica.publish_or_log(ORDERS, key, value)
