"""Keeps signed orders in the ledger and on disk, and applies them after they are saved."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf

from kairos_core.errors import ControlError, ProtocolError
from kairos_core.ledger.buckets import ORDERS
from kairos_core.ledger.entry import Entry
from kairos_core.net.drops import Drop
from kairos_core.node.ready import Level
from kairos_core.node.replica import HOUSEKEEPING, Replica
from kairos_core.trust.order_authors import log_line
from kairos_core.trust.order_publisher import OrderPublisher
from kairos_core.trust.signed_orders import REVOKE, Order, OrderBook

REST = 0.2
"""Minimum seconds between two checks of the orders. Limits the work caused by a member that keeps changing its copies;
a higher value delays an order that follows another."""


class SignedOrders:
    """Stores, publishes and applies the signed orders of one node."""

    def __init__(
        self, replica: Replica, book: OrderBook, obey: Callable[[], None], is_open: Callable[[], bool] | None = None
    ) -> None:
        """Load the saved signed orders from `book`. The callback `obey` is called whenever the orders change.

        While `is_open` returns False, this node takes no new order.
        """
        self.book = book
        self._is_open = is_open
        self._replica = replica
        self._apply = obey
        self._saved = self._applied = book.version
        self._paused_until = -inf
        self._is_due = True
        self._publisher = OrderPublisher(replica.ledger, book, replica.me, is_open)
        replica.ledger.follow(self._note)
        self._ban()

    @property
    def is_saved(self) -> bool:
        """Whether all orders in the book are on disk."""
        return self._saved == self.book.version

    @property
    def is_open(self) -> bool:
        """False if the token signs on this node, but its cluster has an operator key."""
        return self._is_open is None or self._is_open()

    def log_new_orders(self) -> None:
        """From now on, log each order that this node learns of. Those that it has loaded from its disk are not new."""
        self.book.on_new = self._log

    def take(self, raws: Iterable[bytes]) -> None:
        """Verify and store signed orders from an untrusted source.

        Stop at the first invalid order, to limit the number of signature checks.
        """
        try:
            for raw in raws:
                self.book.take(raw)
        except ProtocolError:
            self._replica.ledger.drops[Drop.BAD_ORDER] += 1
        self._save()
        self._schedule_check()

    def check(self, raws: Sequence[bytes]) -> None:
        """Raise ControlError if `give` would reject these orders."""
        if not self.is_open:
            raise ControlError("the request was rejected: the cluster has an operator key, and this machine lacks it")
        try:
            for raw in raws:
                self.book.check(raw)
        except ProtocolError:
            if not self.book.has_operator_key:
                raise ControlError(
                    "the request was rejected: an order in it is damaged, or needs an operator key that this machine "
                    "lacks. See: kairos doctor"
                ) from None
            raise ControlError(
                "the request was rejected: an order in it is damaged, or not signed with this network's operator key "
                f"{self.book.operator}. See which key you have: kairos operator show"
            ) from None

    def give(self, raws: Sequence[bytes]) -> None:
        """Accept, publish and save the administrator's signed orders, either all or none. Raises ControlError."""
        self.check(raws)
        for raw in raws:
            self._publisher.give(raw)
        self._publish()  # first: an order may change the network's secret, and peers do not have the new one yet
        self._save()
        self._schedule_check()

    def saved(self, *, is_on_disk: bool) -> None:
        """Apply the signed orders in `Ready.orders` after an attempt to save them. A failed save is retried later."""
        if is_on_disk:
            self._saved = self.book.version
        if self._applied != self.book.version:
            self._applied = self.book.version
            self._ban()
            self._apply()

    def next_timer(self) -> float:
        """Return when `handle_timer` is due."""
        if self._is_due:
            return self._paused_until
        return max(self._paused_until, min(self._paused_until + HOUSEKEEPING, self._publisher.next_plan))

    def handle_timer(self) -> None:
        """Publish the signed orders that the ledger lacks, and save those that arrived through the ledger."""
        self._paused_until = self._replica.now + REST
        self._is_due = False
        self._publish()
        self._save()

    def _log(self, order: Order) -> None:
        is_over = order.is_over(self._replica.unix_now)  # any member could repeat such an order without end
        if not is_over and (line := log_line(order, self.book)):
            self._replica.log(Level.INFO, line)

    def _save(self) -> None:
        if not self.is_saved:
            self._replica.output.orders = [order.raw for order in self.book]

    def _schedule_check(self) -> None:
        self._is_due = self._replica.output.is_changed = True

    def _ban(self) -> None:
        self._replica.gossip.ban(self.book.revoked)
        self._replica.screen.hide(REVOKE, self.book.revoked)
        self._replica.output.is_changed = True

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.bucket == ORDERS:
            self._schedule_check()

    def _publish(self) -> None:
        live = len(self._replica.gossip.membership.alive_peers)
        for key, value in self._publisher.plan(live, self._replica.now, self._replica.unix_now).items():
            self._replica.publish_or_log(ORDERS, key, value)
