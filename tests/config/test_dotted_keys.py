"""A key with dots means the same as the nested form."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from tests.config.conftest import TOKEN

SECTIONS = load_plugins().sections()
HEAD = f"p2p:\n  network_token: {TOKEN}\n"


def read(*texts):
    files = [("a.yaml", HEAD + texts[0]), *(("b.yaml", text) for text in texts[1:])]
    config = parse_config(files, SECTIONS)
    assert config.warnings == ()
    return config


@pytest.mark.parametrize(
    ("dotted", "nested"),
    [
        ("p2p.disable_dht: true", "  disable_dht: true"),
        ("p2p.apps.private: true", "  apps: {private: true}"),
        ("  vpn.create: false", "  vpn: {create: false}"),
        ("p2p.auto: {ha.master_nodes: 2}", "  auto: {ha: {master_nodes: 2}}"),
        ("p2p.vpn.mtu: 1300\np2p.vpn.subnet: 10.9.0.0/24", "  vpn: {mtu: 1300, subnet: 10.9.0.0/24}"),
        ("  dns: true\np2p.dns: true", "  dns: true"),
        ("k3s.env.PASSWORD: 007", "k3s: {env: {PASSWORD: '007'}}"),
        ("k3s-agent.args: [--data-dir=/mnt/ssd]", "k3s-agent: {args: [--data-dir=/mnt/ssd]}"),
        (
            "k3s.registries.mirrors.docker.io: {endpoint: ['https://a.example']}",
            "k3s: {registries: {mirrors: {docker.io: {endpoint: ['https://a.example']}}}}",
        ),
    ],
)
def test_both_forms_give_the_same_configuration(dotted, nested):
    assert read(dotted) == read(nested) != read("")


def test_a_file_may_have_only_keys_with_dots():
    assert parse_config([("a.yaml", f"p2p.network_token: {TOKEN}")], SECTIONS) == read("")


def test_a_later_file_wins_in_either_form():
    assert not read("p2p.disable_dht: true", "p2p: {disable_dht: false}").p2p.disable_dht
    assert read("  disable_dht: false", "p2p.disable_dht: true").p2p.disable_dht


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("  dns: false\np2p.dns: true", "a.yaml, line 4: p2p.dns has another value in line 3. Keep only one."),
        ("k3s.args: [-a]\nk3s: {args: [-b]}", "a.yaml, line 4: k3s.args has another value in line 3. Keep only one."),
        ("p2p.apps.privat: true", "a.yaml, line 3: p2p.apps.privat is an unknown key; did you mean private?"),
        ("p2p.disable_dht: 2", "a.yaml, line 3: p2p.disable_dht: '2' is a number, expected true or false."),
    ],
)
def test_a_line_that_cannot_be_obeyed_is_an_error(text, error):
    with pytest.raises(ConfigError) as caught:
        read(text)
    assert str(caught.value) == error


@settings(max_examples=60, derandomize=True, deadline=None)
@given(st.lists(st.sampled_from(["p2p", "vpn", "apps", "registries", "mirrors", "env", "", "x"]), max_size=900))
def test_no_key_below_p2p_is_accepted_and_ignored(parts):
    try:
        config = parse_config([("a.yaml", f"{HEAD}? {json.dumps('.'.join(['p2p', *parts, 'a']))}\n: b")], SECTIONS)
    except ConfigError:
        return
    assert config.warnings
