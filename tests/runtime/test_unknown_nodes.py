import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.runtime.unknown_nodes import MAX_AGE, sweep_start
from kairos_core.trust.signed_orders import REVOKE, Order, OrderBook, sign_order

KEY, NETWORK = Identity(b"k" * 32), bytes(16)
NOW, HOUR = 1_800_000_000, 3600


@pytest.mark.parametrize(
    ("signed", "body", "offset", "start"),
    [
        pytest.param(NOW - 100, {}, 0, NOW - 100, id="older order"),
        pytest.param(NOW + HOUR, {}, 0, NOW - 10, id="older order from a fast clock"),
        pytest.param(NOW + HOUR, {"at": NOW - 100}, 0, NOW - 100, id="fast clock"),
        pytest.param(NOW - HOUR, {"at": NOW - 100}, 0, NOW - 100, id="slow clock"),
        pytest.param(NOW, {"at": NOW + HOUR}, 0, NOW - 10, id="fast agent"),
        pytest.param(NOW, {"at": NOW + HOUR - 100}, HOUR, NOW - 100, id="slow master"),
        pytest.param(0, {"at": 0}, 0, NOW - MAX_AGE, id="long ago"),
    ],
)
def test_the_revocation_time_is_corrected_for_clock_skew_when_finding_unknown_nodes(signed, body, offset, start):
    book = OrderBook(KEY.peer_id, NETWORK)
    book.take(sign_order(Order(REVOKE, str(KEY.peer_id), signed * 1000, body), KEY, NETWORK).raw)
    assert sweep_start(book, 10, NOW, offset) == start
