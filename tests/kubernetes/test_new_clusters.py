"""Telling a new cluster from an upgraded one."""

import pytest

from kairos_sdk.kubernetes.new_clusters import is_younger_than_agent


@pytest.mark.parametrize(
    ("age", "uptime", "is_new"),
    [
        pytest.param(30, 90, True, id="created while the agent ran"),
        pytest.param(-2, 90, True, id="created by a master whose clock is a little ahead"),
        pytest.param(600, 5, False, id="upgraded"),
        pytest.param(-1.7e9, 5, False, id="upgraded, and booted in 1970"),
    ],
)
def test_only_a_cluster_that_is_younger_than_the_agent_is_new(age, uptime, is_new):
    assert is_younger_than_agent(age, uptime) is is_new
