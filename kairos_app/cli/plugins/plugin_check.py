"""A program that checks the installed plugins, and writes a `PluginState` to the file that its argument names.

`kairos plugins install` and `remove` run it, because only a new process imports what is on the disk now.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import asdict
from importlib.metadata import distributions
from pathlib import Path

from kairos_app.api.app import routes_of
from kairos_app.install.installer import installed_configs
from kairos_app.install.network_files import with_applied
from kairos_app.install.plugin_changes import CONFIGURATION, PluginState
from kairos_core.agent.assembly import make_parts
from kairos_core.agent.standalone import with_network
from kairos_core.agent.state_directory import DEFAULT_STATE
from kairos_core.config import Config
from kairos_core.errors import ConfigError, KairosError
from kairos_core.host.files import read_documents
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.configuration import Documents, parse_with_plugins
from kairos_core.registry.loader import plain
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.registry.requirements import is_met, walk_requirements
from kairos_core.system import IS_LINUX


def examine(documents: Documents) -> PluginState:
    """Check the installed plugins with this machine's configuration files. A laptop has none."""
    state = PluginState()
    plugins = load_plugins()
    state.problems.update(_unmet_requirements({record.distribution for record in plugins.records}))
    try:
        config = with_network(parse_with_plugins(documents, plugins), plugins)
        plugins = plugins.without_disabled(config)
        if IS_LINUX:  # a node's providers need Linux
            _create_providers(config, plugins, state)
        if config.p2p is not None:
            _assemble(config, plugins, state)
    except KairosError as error:
        state.problems[CONFIGURATION] = f"the agent would not start with this machine's configuration: {error}"
    for record in plugins.records:
        if record.state == "failed":
            state.problems[plain(record.distribution)] = record.failure
    return state


def _create_providers(config: Config, plugins: PluginRegistry, state: PluginState) -> None:
    """Create the third-party providers that an agent would leave out if they failed."""
    kinds = (Kind.DISCOVERY, Kind.JOB, Kind.PEER_SERVICE, Kind.ROUTES, Kind.ACTIONS)
    for offer in (each for kind in kinds for each in plugins.offers(kind).values() if not is_own(each.distribution)):
        try:
            if offer.kind is Kind.ROUTES:
                routes_of(offer, config.settings)
            else:
                offer.create(config.settings)
        except ConfigError as error:
            state.warnings.append(str(error))
        except KairosError as error:
            state.problems[plain(offer.distribution)] = str(error)


def _assemble(config: Config, plugins: PluginRegistry, state: PluginState) -> None:
    try:
        with tempfile.TemporaryDirectory() as directory:
            chosen = make_parts(config, plugins, Path(directory), "node").chosen
    except ConfigError as error:  # a new plugin's settings are valid only once it is installed
        state.warnings.append(str(error))
        return
    if os.path.exists(DEFAULT_STATE / "identity"):
        state.in_use = [f"{kind.noun} {name!r}" for kind in (Kind.ENGINE, Kind.NETWORK) for name in chosen[kind]]


def _unmet_requirements(plugins: set[str]) -> Iterator[tuple[str, str]]:
    """Yield a subject and a message for each requirement of the plugins, or of their libraries, that is not met."""

    def requires(name: str) -> list[str]:
        return next((each.requires for each in distributions(name=name)), None) or []

    for plugin in sorted(map(plain, plugins)):
        for name, requirement in walk_requirements(plugin, requires):
            subject = f"{name} needs {requirement.name}"
            version = next((each.version for each in distributions(name=requirement.name)), None)
            if version is None:
                yield subject, subject
            elif not is_met(requirement, version):
                yield subject, f"{subject}{requirement.specifier}, but would get version {version}"


def _own_documents() -> Documents:
    try:
        return with_applied(read_documents([Path(each) for each in installed_configs()])) if IS_LINUX else ()
    except KairosError, PermissionError:  # then they belong to another user's installation
        return ()


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps(asdict(examine(_own_documents()))))
