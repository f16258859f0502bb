from kairos_core.gossip.late_answers import MAX_SCALE, MEMORY, LateAnswers
from kairos_core.gossip.membership import MemberState
from kairos_core.model import PeerId


def scales_after(delays, now):
    members = [MemberState(PeerId(bytes([number]) * 32), bytes([number]) * 8) for number in range(4)]
    late = LateAnswers()
    for member, delay in zip(members, delays, strict=False):
        late.record(member, delay, 0.0)
    late.update(members, now)
    return [member.timeout_scale for member in members]


def test_two_slow_peers_lengthen_only_their_own_timeouts():
    assert scales_after([2.0, 100.0], now=1.0) == [5.0, MAX_SCALE, 1.0, 1.0]


def test_three_slow_peers_lengthen_all_timeouts():
    assert scales_after([2.0, 3.0, 100.0], now=1.0) == [5.0, 7.5, MAX_SCALE, 5.0]


def test_timeouts_return_to_normal_after_a_slow_period():
    assert scales_after([2.0, 4.0, 100.0], now=MEMORY) == [1.0] * 4
