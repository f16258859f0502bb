"""Reading one bucket through the index gives the same entries as reading the whole ledger."""

from contextlib import suppress
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from kairos_core.crypto.identity import Identity
from kairos_core.ledger import archive
from kairos_core.ledger.bucket_index import BucketIndex
from kairos_core.ledger.entry import LEASE
from kairos_core.ledger.ledger import Ledger, draft

NOW = 1_800_000_000.0
ALICE = Identity(b"a" * 32)
BUCKETS = ("values", "reports", "topic")
STEP = st.tuples(
    st.sampled_from(BUCKETS), st.sampled_from("abc"), st.sampled_from([None, 1, 2]), st.sampled_from([1, LEASE * 0.6])
)


@given(st.lists(STEP, max_size=20))
def test_the_bucket_index_agrees_with_the_whole_ledger(steps: list[tuple[str, str, int | None, float]]) -> None:
    ledger, now = Ledger(b"n" * 16), NOW
    ledger.write(ALICE, draft(ALICE.peer_id, "values", "earlier", 1), now)
    index = BucketIndex(ledger)
    with patch.object(archive, "MAX_KEPT", 2):
        for bucket, key, value, seconds in steps:
            with suppress(ValueError):  # the archive is full
                ledger.write(ALICE, draft(ALICE.peer_id, bucket, f"{key}/{ALICE.peer_id}", value), now)
            now += seconds
            ledger.expire(now)
            for name in BUCKETS:
                whole = sorted(entry.id for entry in ledger.read(now) if entry.bucket == name)
                assert sorted(entry.id for entry in index.read(name, now)) == whole
