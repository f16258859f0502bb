from hypothesis import given
from hypothesis import strategies as st

from kairos_core.gossip.blocklist import BLOCK_DURATION, FORGERIES, FORGERY_RATE, MAX_BLOCKED, Blocklist


def test_a_sender_is_blocked_temporarily_after_too_many_forged_entries() -> None:
    blocklist = Blocklist()
    for _ in range(int(FORGERIES) - 1):
        blocklist.blame("forger", 100.0)
    assert not blocklist.has("forger", 100.0)
    blocklist.blame("forger", 100.0)
    assert blocklist.has("forger", 100.0 + BLOCK_DURATION - 1)
    assert not blocklist.has("forger", 100.0 + BLOCK_DURATION)
    assert not blocklist.has("another", 100.0)


@given(st.lists(st.floats(0.0, 3600.0), max_size=200))
def test_signature_checks_are_rate_limited_for_a_sender_of_forged_entries(pauses: list[float]) -> None:
    blocklist, now, looked = Blocklist(), 0.0, 0
    for pause in pauses:
        now += pause
        if not blocklist.has("forger", now):
            blocklist.blame("forger", now)
            looked += 1
    assert looked <= FORGERIES + FORGERY_RATE * now + 1


def test_the_blocklist_has_a_bounded_size() -> None:
    blocklist = Blocklist()
    for number in range(2 * MAX_BLOCKED):
        for _ in range(int(FORGERIES)):
            blocklist.blame(number, 1.0)
    assert len(blocklist._until) == MAX_BLOCKED
    assert blocklist.has(2 * MAX_BLOCKED - 1, 1.0)
