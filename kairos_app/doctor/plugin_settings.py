"""Checks the settings in `p2p.plugins` with the code that assembles the agent. Starts nothing."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path

from kairos_core.agent.assembly import Parts, make_parts, no_transport
from kairos_core.agent.standalone import with_network
from kairos_core.config import Config
from kairos_core.config.error_messages import nearest
from kairos_core.config.parse import rewritten
from kairos_core.errors import KairosError, PluginError
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.registry.selection import is_left_out, selected_names
from kairos_core.system import IS_LINUX
from kairos_core.yaml.tree import YamlNode, printable

__all__ = ["PluginProblems"]

Documents = Sequence[tuple[str, str]]

_CHOSEN_KINDS = (Kind.DISCOVERY, Kind.TRANSPORT, Kind.LEDGER_STORE, Kind.NETWORK, Kind.ENGINE, Kind.JOB)
"""The kinds of providers that have their own key in `p2p.plugins`."""


@dataclass(frozen=True, slots=True)
class PluginProblems:
    """The problems of the plugins that a configuration chooses.

    An agent with this installation's plugins refuses to start if there are `errors` or `missing` plugins. A machine
    that has other plugins may accept the `missing` ones. `turned_off` has the kind and name of each disabled provider.
    `misspelt` has the missing names that resemble an installed one. `failed` has the `errors` that do not stop an
    agent: those of the providers that it leaves out, by name.
    """

    errors: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    turned_off: set[tuple[str, str]] = field(default_factory=set)
    _: KW_ONLY
    misspelt: list[str] = field(default_factory=list)
    failed: dict[str, str] = field(default_factory=dict)


def check_plugin_settings(documents: Documents) -> PluginProblems:
    """Check the choice of plugins in cloud-config files, given as (name, text). Raises ConfigError for other faults."""
    installed = load_plugins()
    return plugin_problems(documents, parse_with_plugins(documents, installed, allow_missing=True), installed)


def plugin_problems(documents: Documents, config: Config, installed: PluginRegistry) -> PluginProblems:
    """Check the choice of plugins in a configuration that was parsed from `documents`."""
    config = with_network(config, installed)
    if config.p2p is None:
        return PluginProblems()
    plugins = installed.without_disabled(config)
    root = rewritten(documents, {}).root
    problems = PluginProblems(warnings=[_located(root, "disabled", each) for each in plugins.warnings])
    problems.warnings.extend(printable(each.failure) for each in plugins.records if each.state == "failed")
    problems.turned_off.update((offer.kind.value, offer.name) for offer in plugins.turned_off)
    for kind in _CHOSEN_KINDS:
        key = kind.setting.removeprefix("p2p.plugins.")
        wanted = getattr(config.p2p.plugins, key)
        names = [wanted] if isinstance(wanted, str) else wanted
        offered = list(installed.offers(kind))
        problems.misspelt.extend(name for name in names or () if name not in offered and nearest(name, offered))
        for message, is_missing in _refusals(kind, names, config, plugins):
            found = problems.missing if is_missing else problems.errors
            found.append(_located(root, key, message))
    if IS_LINUX and not problems.errors and not problems.missing:  # a node's providers need Linux
        try:
            parts = _assemble(config, plugins)
        except KairosError as error:
            problems.errors.append(printable(str(error)))
        else:
            problems.warnings.extend(parts.warnings)
            problems.failed.update((name, printable(reason)) for (_, name), reason in parts.failures.items())
            problems.errors.extend(problems.failed.values())
    return problems


def _refusals(
    kind: Kind, names: Sequence[str] | None, config: Config, plugins: PluginRegistry
) -> Iterator[tuple[str, bool]]:
    """Yield each reason for which the agent refuses the choice of one kind, and whether a plugin is only missing.

    The agent stops at the first reason, so each name is looked up on its own.
    """
    assert config.p2p is not None
    for name in dict.fromkeys(names or ()):
        if is_left_out(kind, name, plugins):
            continue
        try:
            plugins.get(kind, name)
        except PluginError as error:
            yield str(error), not plugins.is_turned_off(kind, name)
    if names is not None:
        return
    try:
        chosen = selected_names(kind, config, config.p2p, plugins)
    except PluginError as error:
        yield str(error), True  # a plugin has failed here, or the choice among those installed here is ambiguous
        return
    if kind is Kind.TRANSPORT and not chosen:
        yield no_transport(plugins), all(offer.kind is not kind for offer in plugins.turned_off)


def _assemble(config: Config, plugins: PluginRegistry) -> Parts:
    """Create a node's providers. Raises KairosError."""
    # This computer's host name does not matter, and the caller has the warnings of the parser.
    config = replace(config, hostname="node", warnings=())
    with tempfile.TemporaryDirectory() as directory:
        return make_parts(config, plugins, Path(directory), "node")


def _located(root: YamlNode, key: str, message: str) -> str:
    """Put the file and line of a key of `p2p.plugins` before a message. A default is blamed on `disabled`, if any."""
    node = root.at(("p2p", "plugins", key)) or root.at(("p2p", "plugins", "disabled"))
    return printable(f"{node.mark}: {message}" if node else message)


def as_the_agent(config: Config, installed: PluginRegistry) -> tuple[Config, PluginRegistry]:
    """Return the plugins that the agent would load, and the configuration without the sections of the others."""
    config = with_network(config, installed)
    plugins = installed.without_disabled(config)
    sections = plugins.sections()
    settings = {section: value for section, value in config.settings.items() if section in sections}
    return replace(config, settings=settings), plugins
