"""The input and the result of the checks before an upgrade."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from kairos_app.api.agent_address import DEFAULT_ENDPOINTS
from kairos_app.api.client import ApiClient
from kairos_core.agent.plan_preview import closed_ports_of, inbound_of_roles, possible_roles
from kairos_core.agent.state_files import DEFAULT_STATE
from kairos_core.config import Config
from kairos_core.errors import ControlError
from kairos_core.interfaces import Engine
from kairos_core.model import Role
from kairos_core.registry.registry import PluginRegistry
from kairos_sdk.firewall.open_cards import with_open_cards
from kairos_sdk.firewall.port_filter import with_interfaces
from kairos_sdk.firewall.rules import PortFilter
from kairos_sdk.firewall.settings import Policy
from kairos_sdk.host.listening_ports import outside_listeners, ports_of_commands
from kairos_sdk.text import clean

MAX_NAMED = 3
"""Settings that a message names. It counts the others."""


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
        ports = PortFilter.of(closed_ports_of(self.config, self.plugins, inbound), Policy.of(self.config))
        listening = ports_of_commands(outside_listeners(), ports.inbound.commands)
        ports = replace(with_interfaces(ports), listening=tuple(sorted(listening)))
        return with_open_cards(ports, has_other_nodes=self._has_other_nodes())

    def _has_other_nodes(self) -> bool:
        try:
            machines = ApiClient(self.api, {}).status()["machines"]
        except ControlError:
            return True
        return sum(each["role"] not in (None, "", Role.NONE) for each in machines) > 1


@dataclass(frozen=True, slots=True)
class Interruption:
    """Something that an upgrade would stop, unless `setting` has `value`. `effect` follows "the new defaults would"."""

    effect: str
    setting: str
    value: object


def some_of(names: Iterable[str]) -> str:
    """Return the first names, and the number of the others."""
    listed = [clean(each, 60) for each in dict.fromkeys(names)]
    more = f" and {len(listed) - MAX_NAMED} more" if len(listed) > MAX_NAMED else ""
    return ", ".join(listed[:MAX_NAMED]) + more
