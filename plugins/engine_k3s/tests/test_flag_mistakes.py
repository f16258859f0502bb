"""A flag with which k3s would not start is an error in the configuration."""

import json

import pytest
from kairos_engine_k3s.settings import AgentSettings, ServerSettings

from kairos_core.config import parse_config


def mistakes(block, *arguments, enabled=True):
    text = json.dumps({block: {"enabled": enabled, "args": arguments}})
    return parse_config([("file", text)], {"k3s": ServerSettings, "k3s-agent": AgentSettings}).mistakes


@pytest.mark.parametrize(
    ("block", "arguments", "words"),
    [
        ("k3s", ["--no-deploy traefik"], "use --disable"),
        ("k3s", ["--cluster-secret=hunter2"], "use --token"),
        ("k3s-agent", ["--no-flannel"], "--flannel-backend=none"),
        ("k3s", ["--cluster-cidr", "10.42"], "invalid --cluster-cidr"),
        ("k3s", ["--cluster-cidr=fd42::/56", "--service-cidr=10.43.0.0/16"], "different IP families"),
    ],
)
def test_a_flag_that_stops_k3s_is_a_mistake_unless_its_block_is_disabled(block, arguments, words):
    [mistake] = mistakes(block, *arguments)
    assert f"{block}.args " in mistake
    assert words in mistake
    assert "hunter2" not in mistake
    assert mistakes(block, *arguments, enabled=False) == ()


@pytest.mark.parametrize(
    "arguments",
    [
        ["--cluster-cidr=10.42.0.0/16,fd42::/56"],
        ["--cluster-cidr=10.42.0.0/16", "--cluster-cidr=fd42::/56", "--service-cidr=10.43.0.0/16,fd43::/112"],
    ],
)
def test_ranges_that_can_work_are_accepted(arguments):
    assert mistakes("k3s", *arguments) == ()
