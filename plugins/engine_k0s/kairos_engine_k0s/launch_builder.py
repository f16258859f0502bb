"""Decides how k0s is started on this machine, and whether it may start. It reads the disk, unlike `launch`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from kairos_core import (
    EngineError,
    NodePlan,
    ServiceSettings,
)
from kairos_engine_k0s.arguments import hardware_setting, parse_arguments
from kairos_engine_k0s.cluster_settings import K0sClusterSettings
from kairos_engine_k0s.continuity import as_running
from kairos_engine_k0s.dual_stack import check_node_addresses
from kairos_engine_k0s.launch import (
    HOME,
    Launch,
    block_of,
    launch_of,
    service_of,
)
from kairos_engine_k0s.membership import check_cluster, check_data, rejoin_token
from kairos_engine_k0s.preview import showable
from kairos_engine_k0s.reserve import kubelet_options, with_reserve
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings
from kairos_sdk.engine.data_mounts import DataMounts, require_unmoved
from kairos_sdk.engine.foreign import (
    Intent,
    is_self_contained,
    refuse_foreign,
)
from kairos_sdk.engine.hardware_flags import HardwareFlags
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.service.environment import node_networks
from kairos_sdk.service.installed_files import Disk


class LaunchBuilder:
    """Combines a plan with the user's settings, the cluster's settings, the hardware flags and the memory reserve.

    All methods block.
    """

    def __init__(
        self, disk: Disk, controller: ControllerSettings, worker: WorkerSettings, reserve: MemoryReserve
    ) -> None:
        self.controller = controller
        self.worker = worker
        self.cluster = K0sClusterSettings(disk, lambda: self.controller)
        self._disk = disk
        self._reserve = reserve
        self._hardware = HardwareFlags(disk, HOME, hardware_setting)

    def with_database(self, plan: NodePlan) -> NodePlan:
        """Return the plan with the cluster's database, if this master has only inherited that."""
        if plan.role.is_master and plan.datastore is None:
            return replace(plan, datastore=self.cluster.missing_database())
        return plan

    def launch(self, plan: NodePlan) -> Launch:
        """Return how k0s is started for a plan. Raises EngineError."""
        plan = self.with_database(plan)
        inherits = plan.role.is_master and bool(self.cluster.inherited)
        controller = self.cluster.of_controller() if inherits else self.controller
        worker = self.worker
        if plan.role.is_master:
            controller = self._with_hardware_flags(controller, "k0sworker", worker)
        else:
            worker = self._with_hardware_flags(worker, "k0scontroller", controller)
        launch = launch_of(plan, controller, worker, self._disk.read)
        kubelet = kubelet_options(self._disk, launch, self.controller.config)
        launch = with_reserve(launch, self._reserve.for_plan(plan), kubelet)
        if inherits:
            launch = as_running(self._disk, launch)
        if launch.no_proxy is None:
            return launch
        return replace(launch, no_proxy=(*node_networks(plan.attachment), *launch.no_proxy))

    def note_hardware_flags(self, plan: NodePlan) -> None:
        """Record that this machine has run with the flags of the plan's role. Raises EngineError."""
        self._hardware.note(service_of(plan), parse_arguments(block_of(plan, self.controller, self.worker).args))

    def _with_hardware_flags[Block: ServiceSettings](
        self, section: Block, other_service: str, other: ServiceSettings
    ) -> Block:
        """Add the flags for its hardware that this machine would lose with a change of its role."""
        own = parse_arguments(section.in_force.args)
        kept = self._hardware.kept(other_service, parse_arguments(other.in_force.args), own)
        if not kept or section.in_force.replace_args:
            return section
        block = type(section)() if section.enabled is False else section
        return replace(block, args=(*block.args, *(shlex.quote(str(flag)) for flag in kept)))

    def checked_launches(self, plan: NodePlan) -> tuple[Launch, Launch]:
        """Return the validated k0s start configuration in two forms: without and with the token for rejoining.

        The two are equal if there is no such token. Raises EngineError.
        """
        lasting = self.launch(plan)
        refuse_foreign(self._disk.root, self._intent(plan, lasting))
        check_node_addresses(lasting, plan)
        self.mounts(lasting).require()
        if lasting.is_controller:
            require_unmoved(self._disk, lasting.data_directory, "pki/ca.key")
        check_cluster(self._disk, lasting, plan)
        may_add = lasting.is_first and not self.controller.in_force.replace_args
        token = rejoin_token(self._disk, lasting, plan) if may_add else None
        launch = lasting.with_token(token) if token else lasting
        check_data(self._disk, launch, plan)
        return lasting, launch

    def mounts(self, launch: Launch) -> DataMounts:
        """Return the mounts that k0s needs."""
        return DataMounts(self._disk, HOME, launch.needed_directories)

    def intents(self, plans: Sequence[NodePlan]) -> Iterator[Intent]:
        """Yield what each valid plan would set up, for the check of a foreign Kubernetes."""
        for plan in plans:
            with suppress(EngineError):  # `apply` reports an invalid plan
                yield self._intent(plan, self.launch(showable(plan)))

    def _intent(self, plan: NodePlan, launch: Launch) -> Intent:
        block = self.controller if plan.role.is_master else self.worker
        is_users = is_self_contained(plan) and block.enabled
        return Intent("k0s", launch.data_directory, launch.service if is_users else "")
