"""The input and the result of the checks before an upgrade."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, runtime_checkable

from kairos_app.api.agent_address import DEFAULT_ENDPOINTS
from kairos_core.agent.plan_preview import closed_ports_of, inbound_of_roles, possible_roles
from kairos_core.agent.state_files import DEFAULT_STATE
from kairos_core.config import Config
from kairos_core.interfaces import Engine
from kairos_core.model import Role
from kairos_core.registry.registry import PluginRegistry
from kairos_sdk.firewall.port_filter import with_interfaces
from kairos_sdk.firewall.rules import PortFilter
from kairos_sdk.text import clean

MAX_NAMED = 3
"""Applications or clients that a message names. It counts the others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradedNode:
    """This machine, whose agent is about to be replaced. That agent may answer at `api`.

    `documents` and `config` are the settings after the upgrade, and `current` those before it.
    """

    documents: Sequence[tuple[str, str]] = field(repr=False)
    config: Config
    current: Config
    plugins: PluginRegistry
    engine: Engine
    state: Path = DEFAULT_STATE
    api: str = DEFAULT_ENDPOINTS[0]

    def port_filter(self) -> PortFilter:
        """Return the ports and the networks of Kubernetes, for every role that this node may have."""
        roles = possible_roles(self.config, self.plugins) or (Role.MASTER, Role.WORKER)
        inbound = inbound_of_roles(self.config, self.plugins, roles)
        return with_interfaces(PortFilter.of(closed_ports_of(self.config, self.plugins, inbound)))


@dataclass(frozen=True, slots=True)
class Interruption:
    """Something that an upgrade would stop, unless `setting` has `value`. `effect` follows "the new defaults would"."""

    effect: str
    setting: str
    value: object


@runtime_checkable
class CheckingJob(Protocol):
    """A plugin's job that has a check of its own."""

    def check_upgrade(self, node: UpgradedNode) -> Iterable[Interruption]:
        """Return what the job's new defaults would stop. The job does not run, so this may block."""


def some_of(names: Iterable[str]) -> str:
    """Return the first names, and the number of the others."""
    listed = [clean(each, 60) for each in dict.fromkeys(names)]
    more = f" and {len(listed) - MAX_NAMED} more" if len(listed) > MAX_NAMED else ""
    return ", ".join(listed[:MAX_NAMED]) + more
