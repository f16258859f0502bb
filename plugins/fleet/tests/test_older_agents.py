"""The commands understand new agents by their fields, and those of 0.3.0 by their sentences."""

import pytest
from kairos_fleet.client.rollouts import _summary
from kairos_fleet.recovery.session import needs_release
from kairos_fleet.restore_requests import NO_RELEASE, Progress

ROLLOUT = {"kind": "agent", "id": "a1", "attempt": 1, "title": "", "time": 0, "status": "running", "machines": []}


@pytest.mark.parametrize(
    ("message", "waiting", "is_waiting"),
    [
        ("reworded", ["a1"], True),
        ("taking a backup", [], False),
        ("taking a backup", None, True),
        ("changing node-1", None, False),
    ],
)
def test_a_rollout_waits_if_the_agent_says_so(message, waiting, is_waiting):
    assert _summary(ROLLOUT | {"message": message, "of_a_later_version": 1}, waiting).is_waiting is is_waiting


@pytest.mark.parametrize(
    ("published", "is_needed"),
    [
        ({"message": "reworded", "code": NO_RELEASE}, True),
        ({"message": "it needs another version of Kubernetes: v1.30", "code": "other"}, False),
        ({"message": "it needs another version of Kubernetes: v1.30"}, True),
        ({"message": "the disk is full"}, False),
    ],
)
def test_a_restore_sends_a_release_only_to_a_node_that_lacks_it(published, is_needed):
    assert needs_release(Progress.from_json(published)) is is_needed
