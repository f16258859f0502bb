"""The TTL passes this site's NATs, and stops short of the other site."""

import pytest

from kairos_sdk.probing.ttl import choose_ttl

TARGET, PUBLIC, PRIVATE = "203.0.113.1", "198.51.100.1", "100.64.0.1"


@pytest.mark.parametrize(
    ("route", "ttl"),
    [
        ([], 3),
        ([PRIVATE, PUBLIC, PUBLIC, PUBLIC], 3),
        ([PRIVATE, PUBLIC], 2),
        ([PRIVATE, PRIVATE, None, PRIVATE, PUBLIC, PUBLIC, PUBLIC], 6),
        ([PRIVATE, PRIVATE, PRIVATE, PRIVATE], 5),
        ([PRIVATE, None, TARGET, PUBLIC], 2),
        ([PRIVATE] * 8, 8),
    ],
)
def test_the_ttl_follows_from_the_routers_that_have_answered(route, ttl):
    assert choose_ttl({hop: router for hop, router in enumerate(route, 1) if router}, TARGET) == ttl
