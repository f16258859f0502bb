"""Stops an upgrade while this version's defaults would stop something that works on this machine.

The checks run in the new version, on each machine, before any machine is changed: `kairos upgrade agent` and the
install script run its `self test`, and `kairos deploy --update` its `validate`. So they also protect an upgrade that an
older Kairos has started. That one shows a single line of at most 600 characters.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import yaml

from kairos_app.api.agent_address import DEFAULT_ENDPOINTS
from kairos_app.cli.upgrade_checks.closing_ports import closing_ports
from kairos_app.cli.upgrade_checks.ignored_lines import ignored_lines_refusal
from kairos_app.cli.upgrade_checks.upgraded_node import Interruption, UpgradedNode
from kairos_app.doctor.plugin_settings import as_the_agent
from kairos_app.install.machine_config import agent_documents
from kairos_app.install.network_files import with_applied
from kairos_app.install.versions import running_tree
from kairos_core.agent.assembly import make_engine
from kairos_core.agent.state_files import DEFAULT_STATE
from kairos_core.errors import ConfigError, KairosError
from kairos_core.interfaces import Engine
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins
from kairos_core.system import IS_LINUX, is_root

_DEPLOY_STAGE = ".deploy"
"""Where `kairos deploy` unpacks a version. It may bring other settings too, with which it then runs `validate`."""


def self_test_refusal() -> str:
    """Like `upgrade_refusal`, for the self-test of a version that keeps the machine's settings."""
    tree = running_tree()
    return "" if tree and tree.parent.parent.name == _DEPLOY_STAGE else upgrade_refusal()


def upgrade_refusal(documents: Sequence[tuple[str, str]] | None = None) -> str:
    """Return why this version must not replace this machine's agent yet, or "". Raises KairosError.

    `documents` are the files that the agent gets with the upgrade. By default, it keeps its own.
    """
    if not (IS_LINUX and is_root() and DEFAULT_STATE.is_dir()):
        return ""
    with suppress(ConfigError):  # an agent whose files cannot be read does not run
        if refusal := ignored_lines_refusal(documents or agent_documents(), DEFAULT_ENDPOINTS[0]):
            return refusal
    node = _find_node(documents)
    if node is None:
        return ""
    return describe(list(closing_ports(node)))


def describe(interruptions: Sequence[Interruption]) -> str:
    """Return one line that names the interruptions, and ends with the settings that prevent them."""
    if not interruptions:
        return ""
    settings: dict[str, Any] = {}
    for each in interruptions:
        *sections, key = each.setting.split(".")
        block = settings
        for section in sections:
            block = block.setdefault(section, {})
        block[key] = each.value
    line = yaml.safe_dump(settings, default_flow_style=True, width=1000).strip()[1:-1]
    effects = ", and ".join(each.effect for each in interruptions)
    return (
        f"the new defaults would {effects}. To close ports in use, list a range under private. Set this "
        f"with the new version's kairos apply, or in the machines' file, and upgrade again: {line}"
    )


def _find_node(documents: Sequence[tuple[str, str]] | None) -> UpgradedNode | None:
    """Return this machine, if Kairos has set up Kubernetes here, and the documents are those of its network."""
    installed = load_plugins()
    with suppress(KairosError):  # an agent whose settings are invalid does not run, so nothing relies on it
        own = with_applied(agent_documents())
        documents = own if documents is None else with_applied(documents)
        current = parse_with_plugins(own, installed, allow_missing=True)
        config = parse_with_plugins(documents, installed, allow_missing=True)
        if not (config.p2p and current.p2p and config.p2p.network_token == current.p2p.network_token):
            return None
        config, plugins = as_the_agent(config, installed)
        engine = make_engine(config, plugins)
        if engine and asyncio.run(_is_set_up(engine)):
            return UpgradedNode(documents=documents, config=config, current=current, plugins=plugins, engine=engine)
    return None


async def _is_set_up(engine: Engine) -> bool:
    return await engine.service() is not None and await engine.foreign_kubernetes() is None
