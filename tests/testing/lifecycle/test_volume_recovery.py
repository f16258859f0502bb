"""The end of a volume's move, as the lifecycle test sees it."""

from kairos_testing.lifecycle.volume_recovery import are_volumes_idle


def test_only_the_work_on_volumes_or_a_missing_status_delays_the_end_of_a_move():
    halted = {"kind": "rollout"}
    assert are_volumes_idle({"activities": [halted]})
    assert not are_volumes_idle({"activities": [halted, {"kind": "volume-move"}]})
    assert not are_volumes_idle({"activities": [{"kind": "volume-restore"}]})
    assert not are_volumes_idle({})
