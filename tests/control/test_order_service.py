"""The messages between a bridge and the machine that saves its orders."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_app.control.order_service import MAX_REASON, MAX_REQUEST, Outcome, decode_answer, decode_request
from kairos_core.errors import ProtocolError
from kairos_core.ledger.entry import pack


@given(st.binary(max_size=40))
def test_any_bytes_are_decoded_or_dropped(message):
    for decode in (decode_request, decode_answer):
        with suppress(ProtocolError):
            decode(message)


@pytest.mark.parametrize("request_", [["text"], {"a": b"order"}, [bytes(MAX_REQUEST)]])
def test_a_request_is_a_bounded_list_of_orders(request_):
    with pytest.raises(ProtocolError):
        decode_request(pack(request_))


def test_an_unknown_outcome_is_no_confirmation():
    with pytest.raises(ProtocolError):
        decode_answer(pack(["queued", ""]))


def test_a_reason_becomes_one_short_line():
    outcome, reason = decode_answer(pack(["rejected", "a\nb" + "c" * 10_000]))
    assert (outcome, reason[:3], len(reason)) == (Outcome.REJECTED, "a b", MAX_REASON)
