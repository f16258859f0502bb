"""Reads the progress that a peer reports."""

import math
from itertools import product

from kairos_sdk.transfers.meter import TransferMeter
from kairos_sdk.transfers.watch import TransferState

VALUES = (None, True, -1, 0, 5, 10**9, 10**400, math.nan, "\x1b", [])


def test_any_message_gives_a_state_that_can_be_shown():
    for done, total, is_waiting in product(VALUES, repeat=3):
        state = TransferState.from_json({"done": done, "total": total, "is_waiting": is_waiting, "message": done})
        assert state.message.isprintable()
        assert 0 <= state.done <= state.total
        assert state.describe(TransferMeter()).isprintable()
        assert TransferState.from_json(state.to_json()) == state
