"""Lives in which a machine starts from an earlier image of its disk."""

import pytest

from kairos_testing.lifecycle import Move
from kairos_testing.lifecycle.virtual import play_virtual

pytestmark = pytest.mark.simulation


def test_the_status_names_the_newer_backups_and_the_operator_gets_the_data_back(runner):
    result = play_virtual(runner, 1, [Move("rolled-back-disk", 1), Move("rolled-back-disk", 3)])
    assert not result.failure, result.describe()
    assert any("$ kairos volume restore" in line for line in result.transcript)
    assert any("$ kairos restore" in line for line in result.transcript)


@pytest.mark.thorough
@pytest.mark.parametrize("conditions", [(), ("three-masters",)], ids=["one master", "three masters"])
def test_any_machine_can_go_back_in_time(runner, conditions):
    moves = [Move("rolled-back-disk", variant) for variant in range(6)]
    result = play_virtual(runner, 1, moves, conditions=conditions)
    assert not result.failure, result.describe()
