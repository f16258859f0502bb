import pytest
from kairos_discovery_portmap.client import EpochClock


@pytest.mark.parametrize(
    ("first", "then", "is_reset"),
    [
        ((100, 0.0), (1000, 900.0), False),
        ((100, 0.0), (99, 0.0), False),  # rounding, or reordered responses
        ((100, 0.0), (98, 0.0), True),
        ((100, 0.0), (950, 900.0), False),  # a clock that is slow by a sixteenth at most
        ((100, 0.0), (900, 900.0), True),
        ((100, 0.0), (1100, 900.0), True),
        ((5, 0.0), (0, 0.5), True),
    ],
)
def test_a_jump_in_the_routers_uptime_is_detected_as_a_restart(first, then, is_reset):
    clock = EpochClock()
    assert not clock.is_reset(*first)
    assert clock.is_reset(*then) is is_reset
