"""The command that runs an agent connects its node to the parts of the application."""

from pathlib import Path

from kairos_app.cli.agent.run_node import _make_node
from kairos_app.install.trial import Trial
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network


def test_the_node_leaves_rollbacks_to_a_rollout_while_its_trial_is_open(tmp_path: Path) -> None:
    plugins, trial = load_plugins(), Trial(tmp_path)
    config = parse_config([("test", Network.new(2).cloud_config())], plugins.sections())
    is_in_rollout = _make_node(config, plugins, tmp_path, "node").reconciler.engine.restarts._is_in_rollout
    assert not is_in_rollout()
    trial.begin([], {})
    assert is_in_rollout()
    trial.close()
    assert not is_in_rollout()
