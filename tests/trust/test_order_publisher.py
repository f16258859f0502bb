import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError
from kairos_core.ledger import quota
from kairos_core.ledger.buckets import ORDERS
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.trust.order_publisher import COPIES, LONGEST_WAIT, OrderPublisher
from kairos_core.trust.signed_orders import ROLE, Order, OrderBook, sign_order

KEY, NETWORK, NOW = Identity(b"k" * 32), b"n" * 16, 1_800_000_000.0
FIRST, SECOND = (sign_order(Order(ROLE, "a", serial), KEY, NETWORK) for serial in (1, 2))


class Member:
    def __init__(self, number):
        self.identity, self.ledger = Identity(bytes([number]) * 32), Ledger(NETWORK)
        self.publisher = OrderPublisher(self.ledger, OrderBook(KEY.peer_id, NETWORK), self.identity.peer_id)

    def write(self, value, key=""):
        me = self.identity.peer_id
        return self.ledger.write(self.identity, draft(me, ORDERS, key or f"x/{me}", value), NOW).entry.raw

    def planned(self, unix_now=NOW):
        """Return the values that this member publishes after its delay."""
        self.publisher.plan(5, 0, unix_now)
        return list(self.publisher.plan(5, LONGEST_WAIT, unix_now).values())

    def give(self, order):
        self.publisher.give(order.raw)
        return [self.write(value, key) for key, value in self.publisher.plan(5, 0, NOW).items()]


def test_a_signed_order_is_republished_before_its_ledger_entry_expires():
    member = Member(1)
    [entry] = Member(2).give(FIRST)
    member.ledger.take(entry, NOW)
    assert list(member.publisher.book) == [FIRST]
    assert member.planned() == []
    assert member.planned(NOW + 19 * 3600) == [FIRST.raw]


@pytest.mark.parametrize("value", [None, FIRST.raw, SECOND.raw[:-1], 7], ids=["deleted", "older", "cut", "number"])
def test_a_malicious_member_cannot_suppress_a_signed_order(value):
    member, hostile = Member(1), Member(2)
    for each in (SECOND.raw, value):
        member.ledger.take(hostile.write(each), NOW)
    assert member.planned() == [SECOND.raw]


def test_an_order_in_the_ledger_waits_while_the_node_takes_none():
    member, is_open = Member(1), False
    book = OrderBook(KEY.peer_id, NETWORK)
    member.publisher = OrderPublisher(member.ledger, book, member.identity.peer_id, lambda: is_open)
    member.ledger.take(*Member(2).give(FIRST), NOW)
    assert (member.planned(), list(book)) == ([], [])
    is_open = True
    assert (member.planned(), list(book)) == ([], [FIRST])


def test_a_full_ledger_still_accepts_one_copy_of_a_new_signed_order(monkeypatch):
    monkeypatch.setattr(quota, "MAX_ENTRIES", -quota.RESERVED_ENTRIES)
    member = Member(1)
    member.ledger.take(*Member(2).give(FIRST), NOW)
    for entry in (Member(3).write(FIRST.raw), Member(4).write(b"no order")):
        with pytest.raises(ProtocolError, match="ledger_full"):
            member.ledger.take(entry, NOW)
    assert list(member.publisher.book) == [FIRST]


def test_nodes_withdraw_surplus_and_outdated_copies_of_signed_orders():
    members = [Member(number) for number in range(COPIES + 2)]
    for entry in [entry for member in members for entry in member.give(FIRST)]:
        for member in members:
            member.ledger.take(entry, NOW)
    assert [value for member in members for value in member.planned()] == [None, None]
    [entry] = Member(9).give(SECOND)
    for member in members:
        member.ledger.take(entry, NOW)
        assert member.planned() == [None]
