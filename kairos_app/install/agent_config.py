"""Decides what an agent does about the mistakes in its files: the first start fails, and no later one does.

Kairos 0.8.0 ignored a top-level key with dots, so a machine may have joined without obeying such a line. It keeps
ignoring one that is invalid, or that would give it another network, subnet or engine, and reports it as a mistake.
"""

from __future__ import annotations

import asyncio
import os.path
import re
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

from kairos_app.install.network_files import files_network, network_name, with_applied
from kairos_core.agent.assembly import make_engine
from kairos_core.config import Config
from kairos_core.config.error_messages import dotted
from kairos_core.errors import ConfigError, PluginError
from kairos_core.registry.configuration import Documents, parse_with_plugins
from kairos_core.registry.registry import PluginRegistry
from kairos_core.runtime.last_lease import saved_lease
from kairos_core.yaml.loader import read_document


def has_run(state: Path) -> bool:
    """Return True if an agent has started with this state directory. Without root, the answer may be False."""
    return os.path.exists(state / "identity")


def agent_config(documents: Documents, plugins: PluginRegistry, state: Path) -> Config:
    """Parse a machine's own files, and the settings of `kairos apply`. Raises ConfigError."""
    if has_run(state):
        return _JoinedMachine(documents, plugins, state).config()
    config = parse_with_plugins(with_applied(documents, state), plugins)
    config.refuse_mistakes()
    return config


class _JoinedMachine:
    def __init__(self, documents: Documents, plugins: PluginRegistry, state: Path) -> None:
        self._documents = documents
        self._plugins = plugins
        self._state = state

    def config(self) -> Config:
        keys = keys_with_dots(self._documents)
        if not keys:
            return self._parse(ignored=())
        try:
            joined = self._parse(ignored=keys)
        except ConfigError:  # so the machine has obeyed these lines before
            return self._parse(ignored=())
        if not self._objection(joined, ignored=()):
            return self._parse(ignored=())
        objections = dict.fromkeys(keys, "")
        for key in keys:
            objections[key] = self._objection(joined, ignored=objections.keys() - {key})
            if not objections[key]:
                del objections[key]
        config = self._parse(ignored=objections)
        mistakes = [f"the line {dotted(key.split('.'))} is ignored: {reason}" for key, reason in objections.items()]
        return replace(config, warnings=(*mistakes, *config.warnings), mistakes=(*mistakes, *config.mistakes))

    def _parse(self, ignored: Collection[str]) -> Config:
        documents = [(name, _without_keys(text, ignored)) for name, text in self._documents]
        return parse_with_plugins(with_applied(documents, self._state), self._plugins)

    def _objection(self, joined: Config, ignored: Collection[str]) -> str:
        """Return why the machine cannot obey all lines but the `ignored` ones, or ""."""
        try:
            config = self._parse(ignored)
        except ConfigError as error:
            return str(error).partition("\n")[0]
        if what := self._change(joined, config):
            return f"it would give this machine another {what}. Remove the line"
        return ""

    def _change(self, joined: Config, config: Config) -> str:
        """Name what the machine has on its disk as `joined` says, and not as `config` says, or return ""."""
        wanted = network_name(config)
        if wanted != network_name(joined) == files_network(self._state, wanted):
            return "network"
        if joined.p2p is None or config.p2p is None:
            return ""
        lease = saved_lease(self._state)
        if lease and lease[0] in joined.p2p.vpn.subnet and lease[0] not in config.p2p.vpn.subnet:
            return "subnet"
        if joined.p2p.plugins.engine != config.p2p.plugins.engine and self._runs(joined) and not self._runs(config):
            return "engine"
        return ""

    def _runs(self, config: Config) -> bool:
        """Return True if the engine of a configuration has set up Kubernetes on this machine."""
        try:
            engine = make_engine(config, self._plugins)
        except PluginError:
            return False
        return engine is not None and asyncio.run(engine.service()) is not None


def keys_with_dots(documents: Documents) -> Sequence[str]:
    """Return the top-level keys of some files that have a dot. Raises ConfigError."""
    roots = (read_document(name, text).root for name, text in documents)
    return list(dict.fromkeys(key for root in roots for key in root.children if "." in key))


def _without_keys(text: str, keys: Collection[str]) -> str:
    """Rename these keys to ones that Kairos does not read. All lines keep their numbers."""
    for number, key in enumerate(keys):
        text = re.sub(rf"""(?<![\w.-]){re.escape(key)}(?=["']?\s*:)""", f"ignored-{number}", text)
    return text
