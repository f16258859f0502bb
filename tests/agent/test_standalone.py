"""Kubernetes on one machine without a network, and a network without Kubernetes on one machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_core.agent.assembly import engine_offer, forced_role, make_parts, network_block
from kairos_core.agent.standalone import with_network
from kairos_core.config import Config, parse_config
from kairos_core.crypto.token import format_token, new_token
from kairos_core.errors import ConfigError
from kairos_core.model import Role
from kairos_core.registry.registry import load_plugins

TOKEN = format_token(new_token(lambda alphabet: alphabet[4]))
PLUGINS = load_plugins()


def read(text: str) -> Config:
    return parse_config([("a.yaml", text)], PLUGINS.sections())


def role(config: Config) -> Role | None:
    return forced_role(config, engine_offer(config, PLUGINS))


@pytest.mark.parametrize(
    ("blocks", "expected"),
    [
        ("k3s: {enabled: true}", Role.MASTER),
        ("k3s: {enabled: true}\nk3s-agent: {enabled: false}", Role.MASTER),
        ("k3s-agent: {enabled: true}", Role.WORKER),
        ("k0s: {enabled: true}", Role.MASTER),
        ("k0s-worker: {enabled: true}", Role.WORKER),
        ("p2p: {network_token: '', disable_dht: true}\nk3s: {enabled: true}", Role.MASTER),
    ],
)
def test_a_kubernetes_config_section_without_p2p_settings_runs_a_standalone_node(blocks: str, expected: Role) -> None:
    config = with_network(read(blocks), PLUGINS, b"secret")
    p2p = network_block(config)
    assert role(config) is expected
    assert p2p.plugins.engine == ("k0s" if "k0s" in blocks else "k3s")
    assert (p2p.vpn.create, p2p.plugins.discovery, p2p.nodes_to_start) == (False, (), 1)


def test_a_standalone_node_has_a_stable_and_unique_token() -> None:
    config = read("k3s: {enabled: true}")
    tokens = [network_block(with_network(config, PLUGINS, secret)).network_token for secret in (b"a", b"a", b"b", None)]
    assert tokens[0] == tokens[1]
    assert len(set(tokens)) == 3


def test_a_standalone_node_gets_no_warning_about_missing_peers(tmp_path: Path) -> None:
    config = with_network(read("k3s: {enabled: true}"), PLUGINS)
    assert make_parts(config, PLUGINS, tmp_path, "node").warnings == []


def test_standalone_mode_requires_kubernetes_settings_and_no_p2p_settings() -> None:
    for text in (f"p2p: {{network_token: {TOKEN}}}\nk3s: {{enabled: true}}", "hostname: a", "k3s: {args: [--debug]}"):
        config = read(text)
        assert with_network(config, PLUGINS) is config
    with pytest.raises(ConfigError, match="has no p2p block"):
        network_block(with_network(read("k3s: {enabled: false}"), PLUGINS))


@pytest.mark.parametrize(
    ("blocks", "expected"),
    [
        ("k3s: {enabled: false}\nk3s-agent: {enabled: false}", Role.NONE),
        ("k3s: {enabled: false}", None),
        ("k3s-agent: {enabled: false}", None),
        ("k0s: {enabled: false}\nk0s-worker: {enabled: false}", None),
    ],
)
def test_disabling_all_kubernetes_config_sections_gives_the_role_none(blocks: str, expected: Role | None) -> None:
    assert role(read(f"p2p: {{network_token: {TOKEN}}}\n{blocks}")) is expected


def test_a_forced_role_overrides_disabled_kubernetes_config_sections() -> None:
    text = f"p2p: {{network_token: {TOKEN}, role: worker}}\nk3s: {{enabled: false}}\nk3s-agent: {{enabled: false}}"
    assert role(read(text)) is Role.WORKER
