"""The public token bucket."""

import math

from hypothesis import given
from hypothesis import strategies as st

from kairos_core.net.rate_limit import RateLimiter


def test_the_rate_limiter_allows_each_key_a_burst_and_then_a_steady_rate() -> None:
    limiter = RateLimiter(rate=4, burst=5)
    assert [limiter.allow("a", 1.0) for _ in range(7)] == [True] * 5 + [False] * 2
    assert limiter.allow("b", 1.0)
    assert [limiter.allow("a", 1.25) for _ in range(2)] == [True, False]
    assert sum(limiter.allow("a", 3600.0) for _ in range(50)) == 5


def test_a_refused_request_takes_nothing_from_the_token_bucket() -> None:
    limiter = RateLimiter(rate=1, burst=10)
    assert not limiter.allow(None, 0.0, amount=11)
    assert limiter.allow(None, 0.0, amount=10)


def test_overdrawing_the_token_bucket_returns_the_seconds_to_wait() -> None:
    limiter = RateLimiter(rate=100, burst=25)
    assert [limiter.spend(None, 25, 0.0) for _ in range(3)] == [0.0, 0.25, 0.5]
    assert limiter.spend(None, 0, 0.5) == 0.0
    assert RateLimiter(rate=0, burst=1).spend(None, 2, 0.0) == math.inf


@given(st.lists(st.floats(0, 3), max_size=300))
def test_requests_in_any_second_never_exceed_the_burst_plus_the_rate(times: list[float]) -> None:
    limiter = RateLimiter(rate=5, burst=5)
    allowed = [now for now in sorted(times) if limiter.allow(None, now)]
    assert all(sum(now - 1 < other <= now for other in allowed) <= 10 for now in allowed)


def test_a_new_key_drops_the_buckets_that_are_full_again_and_no_others() -> None:
    limiter = RateLimiter(rate=1, burst=10)
    limiter.spend("refilled", 1, 0.0)
    limiter.spend("overdrawn", 100, 0.0)
    limiter.spend("new", 1, 50.0)
    assert list(limiter._buckets) == ["overdrawn", "new"]
    assert not limiter.allow("overdrawn", 50.0)


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 3), st.integers(0, 8)), max_size=60))
def test_other_keys_never_change_the_answer_for_a_key(requests: list[tuple[int, int, int]]) -> None:
    shared = RateLimiter(rate=1, burst=5)
    separate = [RateLimiter(rate=1, burst=5) for _ in range(6)]
    now = 0.0
    for key, pause, amount in requests:
        now += pause
        assert shared.spend(key, amount, now) == separate[key].spend(key, amount, now)
