import base64
from itertools import permutations
from random import Random

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import format_token, new_token, parse_token
from kairos_core.errors import ConfigError, ProtocolError
from kairos_core.trust.signed_orders import MAX_ORDER, OPERATOR, REVOKE, ROLE, Order, OrderBook, sign_order

KEY, OTHER, NETWORK = Identity(b"k" * 32), Identity(b"o" * 32), b"n" * 16


def signed(kind=ROLE, serial=1, key=KEY, network=NETWORK, **body):
    return sign_order(Order(kind, str(OTHER.peer_id), serial, body), key, network).raw


def book_of(*raws):
    book = OrderBook(KEY.peer_id, NETWORK)
    for raw in raws:
        book.take(raw)
    return book


def test_the_signed_order_with_the_highest_serial_number_wins():
    raws = [signed(role="none"), signed(serial=2, role="worker"), signed(serial=2, role="master")]
    [holding] = {order.raw for sequence in permutations(raws) for order in book_of(*sequence)}
    assert holding in raws[1:]


@pytest.mark.parametrize("raw", [signed(key=OTHER), signed(network=b"m" * 16)], ids=["key", "network"])
def test_an_order_signed_with_another_key_or_for_another_network_is_rejected(raw):
    with pytest.raises(ProtocolError, match="bad_order"):
        book_of(raw)


@seed(1)
@given(st.integers(0, len(signed()) - 1), st.binary(max_size=8))
def test_a_signed_order_with_changed_bytes_is_rejected(at, others):
    raw = signed()
    with pytest.raises(ProtocolError):
        book_of(raw[:at] + bytes([raw[at] ^ 1]) + others + raw[at + 1 :])


def test_an_order_that_grants_kubeconfig_access_expires_but_a_revocation_does_not():
    book = book_of(signed(OPERATOR, until=100), signed(REVOKE), signed(REVOKE, 2, until=100))
    book.expire(99)
    assert len(list(book)) == 2
    book.expire(100)
    assert [order.kind for order in book] == [REVOKE]
    assert book.revoked == {OTHER.peer_id}


def test_an_order_too_large_for_a_ledger_entry_is_not_signed():
    with pytest.raises(ValueError, match="oversized"):
        signed(text="x" * MAX_ORDER)


def test_adding_an_operator_key_to_a_token_keeps_the_network_id():
    token = parse_token(format_token(new_token(Random(1).choice, operator=KEY.peer_id)))
    assert token.kairos.operator == KEY.peer_id
    assert Keyring(token).network == Keyring(new_token(Random(1).choice)).network


@pytest.mark.parametrize("change", [(str(KEY.peer_id), str(OTHER.peer_id)), ("operator:", "operatos:")])
def test_a_token_whose_operator_key_was_damaged_in_copying_is_rejected(change):
    text = base64.b64decode(format_token(new_token(Random(1).choice, operator=KEY.peer_id))).decode()
    with pytest.raises(ConfigError, match=r"kairos\.operator"):
        parse_token(base64.b64encode(text.replace(*change).encode()).decode())


@pytest.mark.parametrize("kind", ["revoke", "era", "role", "generation", "operator", "a later kind"])
def test_the_token_signs_no_order_that_could_lock_a_member_out(kind):
    raw = sign_order(Order(kind, "a", 1), KEY, NETWORK).raw
    for operator in (KEY.peer_id, Identity(b"o" * 32).peer_id):
        book = OrderBook(operator, NETWORK, token_key=KEY.peer_id)
        for accept in (book.take, book.restore):
            with pytest.raises(ProtocolError):
                accept(raw)


def test_a_value_of_the_token_is_taken_only_without_an_operator_key():
    order = sign_order(Order("value", "a", 1, {"value": 1}), KEY, NETWORK)
    assert OrderBook(KEY.peer_id, NETWORK, token_key=KEY.peer_id).take(order.raw) == order
    with pytest.raises(ProtocolError):
        OrderBook(Identity(b"o" * 32).peer_id, NETWORK, token_key=KEY.peer_id).take(order.raw)
