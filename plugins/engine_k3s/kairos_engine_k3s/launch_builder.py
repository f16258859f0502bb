"""Completes how k3s is started with what this machine has: its config file, its hardware, and inherited flags."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace

from kairos_core import (
    EngineError,
    NodePlan,
    ServiceSettings,
)
from kairos_engine_k3s.cluster_settings import K3sClusterSettings, in_running_order
from kairos_engine_k3s.configuration import configured_keys, read_configuration
from kairos_engine_k3s.dual_stack import stable_ipv6
from kairos_engine_k3s.hardware import flags_of
from kairos_engine_k3s.launch import (
    ARGUMENTS,
    Launch,
    block_of,
    launch_of,
)
from kairos_engine_k3s.registries import with_registries
from kairos_engine_k3s.reserve import with_reserve
from kairos_engine_k3s.settings import AgentSettings, ServerSettings
from kairos_sdk.engine.hardware_flags import HardwareFlags
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.environment import node_networks
from kairos_sdk.service.installed_files import Disk


@dataclass(frozen=True, slots=True)
class LaunchBuilder:
    """The sources of flags, besides the plan and the user's settings."""

    disk: Disk
    cluster: K3sClusterSettings
    hardware: HardwareFlags
    reserve: MemoryReserve

    def build(
        self, plan: NodePlan, of_masters: ServerSettings, of_workers: AgentSettings, *, is_preview: bool = False
    ) -> Launch:
        """Build the k3s command line, environment and files for this node. Raises EngineError.

        With `is_preview`, a placeholder replaces a missing IPv6 address.
        """
        place = plan.attachment
        block = block_of(plan, of_masters, of_workers)
        configured = read_configuration(self.disk, block)
        ipv6 = stable_ipv6(self.disk, place.interface, place.endpoint)
        if ipv6 is None and is_preview:
            ipv6 = f"<the IPv6 address of {place.interface or 'this machine'}>"
        inherited = tuple(map(str, self.cluster.missing(configured))) if plan.role.is_master else ()
        if plan.role.is_master and plan.datastore is None and (database := self.cluster.missing_database(configured)):
            plan = replace(plan, datastore=database)
            if block.replace_args:  # Kairos then passes none of its own settings
                inherited = (*inherited, f"--datastore-endpoint={database.get_secret_value()}")
        kept = self._flags_of_other_role(plan, of_masters, of_workers, configured)
        server = _with_flags(of_masters, (*kept, *inherited) if plan.role.is_master else ())
        agent = _with_flags(of_workers, () if plan.role.is_master else kept)
        launch = launch_of(plan, server, agent, configured, ipv6=ipv6)
        arguments = in_running_order(launch.arguments, inherited, saved_arguments(self.disk) if inherited else ())
        launch = replace(launch, arguments=arguments, inherited=inherited, node_networks=node_networks(place))
        launch = replace(launch, config_keys=configured_keys(self.disk, block))
        launch = with_registries(launch, of_masters.registries, self.disk)
        return with_reserve(launch, block, self.reserve.for_plan(plan))

    def _flags_of_other_role(
        self, plan: NodePlan, server: ServerSettings, agent: AgentSettings, configured: Sequence[Argument]
    ) -> tuple[str, ...]:
        """Return the flags for its hardware that this machine would lose with a change of its role."""
        block = block_of(plan, server, agent)
        if block.replace_args:
            return ()
        service, other = ("k3s-agent", agent) if plan.role.is_master else ("k3s", server)
        own = (*configured, *flags_of(block))
        return tuple(map(str, self.hardware.kept(service, flags_of(other.in_force), own)))


def _with_flags[Block: ServiceSettings](section: Block, flags: Sequence[str]) -> Block:
    """Return the section `k3s` or `k3s-agent` as if the user had added the flags to `args`."""
    if not flags:
        return section
    block = type(section)() if section.enabled is False else section
    return replace(block, args=(*block.args, *map(shlex.quote, flags)))


def saved_arguments(disk: Disk) -> list[str]:
    """Return the arguments of the installed k3s server, or none if they are unreadable (as without root)."""
    try:
        return [str(text) for text in json.loads(disk.read(ARGUMENTS) or "[]")]
    except EngineError, ValueError:
        return []
