"""The author of a signed order is a claim, and hostile text."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.crypto.identity import Identity
from kairos_core.trust.order_authors import WITHDRAWAL_TIME, Author, author_of, log_line, separate_author, with_author
from kairos_core.trust.signed_orders import ROLE, SEAL, VALUE, Order, OrderBook, sign_order

KEY = Identity(b"1" * 32)
ALICE = Author("alice@laptop", 1_800_000_000)
ORIGIN = "by 'alice@laptop' at 2027-01-15T08:00:00Z"


def book_with(*orders):
    book = OrderBook(KEY.peer_id, bytes(16))
    for order in orders:
        book.take(sign_order(order, KEY, book.network).raw)
    return book


def test_the_line_has_the_author_and_no_value():
    order = with_author(Order(VALUE, "names/shop", 1, {"value": "private"}), ALICE)
    assert log_line(order, book_with()) == f"new order: value names/shop, {ORIGIN}"


@pytest.mark.parametrize(
    ("body", "effect"), [({"role": ""}, "auto"), ({"role": "worker"}, "worker"), ({"leave": True}, "removal")]
)
def test_the_line_for_a_role_names_the_machine_and_the_role(body, effect):
    order = with_author(Order(ROLE, str(KEY.peer_id), 1, body), ALICE)
    assert log_line(order, book_with()) == f"new order: role {KEY.peer_id.short} ({effect}), {ORIGIN}"


def test_an_order_that_names_no_author_is_logged_without_one():
    assert log_line(Order(VALUE, "a", 1, {"value": 1}), book_with()) == "new order: value a, author unknown"


def test_the_parts_of_a_new_secret_get_no_lines():
    assert log_line(Order(SEAL, "a.0", 1, {"to": {}}), book_with()) is None


def test_a_withdrawal_stays_empty_and_has_its_author_for_a_limited_time():
    withdrawal = Order(VALUE, "names/shop", 5)
    named = separate_author(withdrawal, ALICE)
    book = book_with(named, withdrawal)
    assert with_author(withdrawal, ALICE).body == {}
    assert log_line(named, book) == f"new order: value names/shop (withdrawn), {ORIGIN}"
    assert (author_of(withdrawal, book), log_line(withdrawal, book)) == (ALICE, None)
    assert author_of(Order(VALUE, "names/shop", 6), book) is None, "a later withdrawal that names no author"
    book.expire(ALICE.time + WITHDRAWAL_TIME)
    assert [order.kind for order in book] == [VALUE]


@pytest.mark.parametrize("claim", ["bob", ["bob"], [1, 1], ["bob", -1], ["bob", 2**63], {"bob": 1}, None])
def test_a_malformed_claim_names_nobody(claim):
    assert author_of(Order(VALUE, "a", 1, {"author": claim}), book_with()) is None


def test_a_subject_cannot_pass_for_an_author():
    order = with_author(Order(VALUE, "a, by 'bob@desk'", 1, {"value": 1}), ALICE)
    assert log_line(order, book_with()) == f"""new order: value "a, by 'bob@desk'", {ORIGIN}"""


@given(st.text(), st.text(), st.text(), st.integers(), st.integers(1, 1000))
def test_any_text_gives_one_printable_line_of_bounded_length(kind, subject, name, time, repeats):
    order = Order(f"{kind}.", subject * repeats, 1, {"author": [name * repeats, time]})
    line = log_line(order, book_with())
    assert line.isprintable()
    assert len(line) < 5000


def test_the_approval_of_a_guest_has_no_field_that_a_rebuild_refuses():
    author = Author("alice@laptop", 1_800_000_000)
    approval = Order("guest", "KEY", 7, {"name": "phone"})
    assert with_author(approval, author) == approval
    line = log_line(separate_author(approval, author), OrderBook(Identity(bytes(32)).peer_id, bytes(32)))
    assert line == "new order: guest KEY, by 'alice@laptop' at 2027-01-15T08:00:00Z"
