"""A mistake in the files stops the first start. A machine that has joined keeps starting, as what it was."""

import pytest

from kairos_app.install.agent_config import agent_config
from kairos_app.install.network_files import enter_network, network_name
from kairos_core import ConfigError
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network

OTHER_TOKEN = Network.new(1).token
HEAD = f"p2p:\n  network_token: {Network.new(1).token}\n"


def read(state, text):
    return agent_config([("a.yaml", HEAD + text)], load_plugins(), state)


def join(state, text=""):
    config = read(state, text)
    enter_network(state, network_name(config))
    (state / "identity").write_bytes(bytes(32))
    (state / "leased-address").write_text(f"{config.p2p.vpn.subnet[7]} peer\n")
    return config


@pytest.mark.parametrize("text", ["disable_dht: true", "k3s_agent: {args: [-v]}", "  auto: {ha: {enable: true}}"])
def test_only_the_first_start_fails_for_a_mistake(tmp_path, text):
    with pytest.raises(ConfigError) as caught:
        read(tmp_path, text)
    join(tmp_path)
    assert read(tmp_path, text).mistakes == (str(caught.value),)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("p2p.network_id: other", "another network"),
        ("p2p.vpn.subnet: 10.9.0.0/24", "another subnet"),
        (f"p2p.network_token: {OTHER_TOKEN}", "has another value"),
        ("p2p.apps.privat: true", "did you mean private?"),
    ],
    ids=["network id", "subnet", "token", "misspelt"],
)
def test_a_machine_that_has_joined_without_a_line_ignores_only_that_one(tmp_path, line, reason):
    joined = join(tmp_path)
    config = read(tmp_path, f"{line}\np2p.disable_dht: true\n")
    assert (network_name(config), config.p2p.vpn) == (network_name(joined), joined.p2p.vpn)
    assert config.p2p.disable_dht
    [mistake] = config.mistakes
    assert mistake.startswith(f"the line {line.partition(':')[0]} is ignored: ")
    assert reason in mistake
    assert OTHER_TOKEN not in mistake


def test_a_machine_that_has_joined_with_such_lines_keeps_obeying_them(tmp_path):
    text = "p2p.network_id: other\np2p.vpn.subnet: 10.9.0.0/24\n"
    joined = join(tmp_path, text)
    assert joined.p2p.network_id == "other"
    assert read(tmp_path, text) == joined


@pytest.mark.parametrize(("running", "engine"), [("k3s", None), ("k0s", "k0s")])
def test_a_machine_keeps_the_engine_that_it_runs(tmp_path, monkeypatch, running, engine):
    def runs(_, config):
        return (config.p2p.plugins.engine or "k3s") == running

    monkeypatch.setattr("kairos_app.install.agent_config._JoinedMachine._runs", runs)
    join(tmp_path)
    config = read(tmp_path, "p2p.plugins.engine: k0s")
    assert config.p2p.plugins.engine == engine
    assert bool(config.mistakes) == (engine is None)
