"""The core decides by what a provider declares, and contains a plugin's name only where a format requires it."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kairos_core.agent.assembly import Parts, make_parts
from kairos_core.config import parse_config
from kairos_core.crypto.token import format_token
from kairos_core.registry.builtin_names import IMAGE_SERVICES, OWN_FEATURES
from kairos_core.registry.providers import Kind, Misuse, Provider, Registrar
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_testing.transports import token_for_test

ROOT = Path(__file__).parent.parent

HOMES = ("builtin/", "config/", "yaml/", "registry/builtin_names.py")
"""The places that may name plugins: the built-in plugins, the configuration parser, and the core's list of names."""

SAME_WORD = {
    "cli/bridge.py": {"dht", "vpn"},  # EdgeVPN's flags, written as a Kairos file
    "cli/bridges/ignored_flags.py": {"mdns"},  # EdgeVPN's flags
    "cli/bridges/local_agent.py": {"vpn"},  # a section of the configuration
    "doctor/pod_ip_versions.py": {"vpn"},
    "install/agent_config.py": {"vpn"},
    "cli/agent/run_node.py": {"failover"},  # the agent's choice of a live API server
    "control/agent_control.py": {"failover"},
    "cli/about/version.py": {"sqlite"},  # the library
    "datastore/files.py": {"sqlite"},  # the format of a Kubernetes datastore
    "service/shown_values.py": {"sqlite"},  # the scheme of a datastore's URL
    # kinds of Kubernetes that others install, also where no plugin for them is installed
    "engine/distributions.py": {"k3s", "k3s-agent", "k0s", "k0scontroller", "k0sworker", "kubeadm", "kubelet"},
    "firewall/settings.py": {"apps"},  # a section of the configuration
    "host/lan_interfaces.py": {"wireguard"},  # a kind of link
    "overlay/entries.py": {"vpn"},  # a topic of the ledger
    "trust/approvals.py": {"vpn"},  # a topic of the ledger
    "health/connectivity.py": {"relay"},  # a kind of path
    "crypto/keyring.py": {"dht"},  # keys of EdgeVPN's token
    "crypto/token.py": {"dht", "mdns"},
    "install/init_system.py": {"relay"},  # the command that `kairos install --relay` installs
    "install/definition.py": {"relay"},
    "kubernetes/pods.py": {"volumes"},  # parts of a Kubernetes pod
    "kubernetes/workloads.py": {"volumes"},
    "service/systemd.py": {"notify"},  # a type of service
    "kubernetes/applications.py": {"images"},
    "engine/release_directory.py": {"images"},  # the container images of a release
    "engine/release_source.py": {"images"},
}
"""The words of other formats that are spelled like a plugin."""


@pytest.fixture(scope="module")
def offers() -> list[Provider]:
    plugins = load_plugins()
    kinds = [kind for kind in Kind if kind not in (Kind.COMMANDS, Kind.EXTENSION)]
    return [offer for kind in kinds for offer in plugins.offers(kind).values()]


def words_in(source: str, names: set[str]) -> set[str]:
    """Return the names that a module contains as a whole string or section, or reads as an attribute."""
    if not re.search(rf"""["'.]({"|".join(names)})""", source):  # avoids parsing most modules
        return set()
    nodes = list(ast.walk(ast.parse(source)))
    texts = {str(node.value).removeprefix("p2p.") for node in nodes if isinstance(node, ast.Constant)}
    attributes = {node.attr.replace("_", "-") for node in nodes if isinstance(node, ast.Attribute)}
    return names & (texts | (attributes - {"names", "notify", "relay", "shares"}))  # plain English as attributes


def test_plugin_names_appear_in_the_core_only_in_the_allowed_modules(offers: list[Provider]) -> None:
    names = {name for offer in offers for name in (offer.name, *offer.services)} - {"files", "forward"}  # common words
    assert words_in('a.name == "dht" or p2p.vpn.use or get("p2p.mdns")', names) == {"dht", "vpn", "mdns"}
    found = {}
    for path in ROOT.glob("kairos_*/**/*.py"):
        file = "/".join(path.relative_to(ROOT).parts[1:])
        if not file.startswith(HOMES):
            found[file] = found.get(file, set()) | words_in(path.read_text(), names) - SAME_WORD.get(file, set())
    assert {file: words for file, words in found.items() if words} == {}, (
        "let the provider declare it: see hookspecs.py"
    )


def test_built_in_plugins_declare_the_features_and_services_that_the_core_lists(offers: list[Provider]) -> None:
    assert {(offer.kind, offer.name): offer.feature for offer in offers if offer.feature} == OWN_FEATURES
    assert {name for offer in offers for name in offer.services} == set(IMAGE_SERVICES)


def assemble(offers: Iterable[Provider], more: str, kind: str, directory: Path) -> Parts:
    plugins = PluginRegistry((), offers)
    text = f"#cloud-config\np2p:\n  network_token: {format_token(token_for_test())}\n{more}\n"
    return make_parts(parse_config([("test", text)], plugins.sections()), plugins, directory, kind)


@pytest.mark.parametrize(
    ("more", "kind", "networks", "is_alone"),
    [
        ("  dns: true", "node", [("vpn", True)], False),
        ("  vpn: {create: false}", "node", [], False),
        ("  vpn: {use: false}\nkubevip: {eip: 192.0.2.9}", "node", [("vpn", False), ("kubevip", True)], False),
        ("kubevip: {eip: 192.0.2.9}", "operator", [("vpn", True)], False),
        ("  disable_dht: true", "node", [("vpn", True)], True),
        ("  disable_dht: true\n  relays: ['127.0.0.1:443']", "node", [("vpn", True)], False),
    ],
)
def test_a_provider_is_selected_by_its_declared_feature(offers, tmp_path, *, more, kind, networks, is_alone):
    installed = (
        replace(offer, name=f"x-{offer.name}") if offer.feature else offer for offer in offers if offer.name != "mdns"
    )
    parts = assemble(installed, more, kind, tmp_path)
    entered = zip(parts.chosen["network"], parts.networks, strict=True)
    assert [(name.removeprefix("x-"), is_used) for name, (_, is_used) in entered] == networks
    assert ["no discovery can find" in warning for warning in parts.warnings] == [True] * is_alone


def test_installing_another_vpn_plugin_does_not_replace_the_built_in_one(
    offers: list[Provider], tmp_path: Path
) -> None:
    overlay = next(offer for offer in offers if offer.feature == "overlay")
    others = (replace(overlay, name="acme"), replace(overlay, name="plain", feature=None))
    assert assemble((*offers, *others), "", "node", tmp_path).chosen["network"] == ("vpn", "plain")


@pytest.mark.parametrize(
    ("declared", "reason"),
    [
        ({"feature": "dns"}, "its features are: overlay, elastic-ip"),
        ({"featur": "overlay"}, "no keyword 'featur'"),
        ({"services": "acme"}, "must be a list of names"),
        ({"services": ["../acme"]}, "must be a list of names"),
    ],
)
def test_an_invalid_feature_or_service_declaration_is_refused_with_the_reason(
    declared: dict[str, Any], reason: str
) -> None:
    with pytest.raises(Misuse, match=reason):
        Registrar("acme", "1").for_kind(Kind.NETWORK)("acme", int, **declared)


def test_the_core_calls_no_route_of_a_plugin() -> None:
    def resources(paths: Iterable[Path], pattern: str) -> set[str]:
        return {name for path in paths for name in re.findall(pattern, path.read_text())}

    core = [path for path in ROOT.glob("kairos_*/**/*.py") if "builtin" not in path.parts]
    route = r'"/api/v1/([\w-]+)'
    of_plugins = resources(ROOT.glob("plugins/*/kairos_*/**/routes.py"), route) - resources(core, route)
    called = resources(core, r'(?:client|ApiClient\(\w*\))\.(?:get|text|delete|download)\("([\w-]+)"')
    assert "key-holders" in of_plugins
    assert "members" in called
    assert called & of_plugins == set(), "use a hook: see hookspecs.py"
