"""The public token bucket."""

import math

from hypothesis import given
from hypothesis import strategies as st

from kairos_core import RateLimiter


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
