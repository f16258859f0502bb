"""Runs RKE2 as a service, and reports its state."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kairos_core import (
    Datastore,
    Engine,
    EngineError,
    EngineState,
    EngineStatus,
    NodePlan,
    PodNetworks,
    Preview,
    SecretStr,
    Step,
    StepKind,
    with_server,
)
from kairos_engine_rke2.datastore import Rke2Datastore
from kairos_engine_rke2.launch import (
    INBOUND,
    PODS,
    AgentSettings,
    ServerSettings,
    canal_manifest,
    service_for,
    without_secrets,
)
from kairos_engine_rke2.paths import DATA, DATABASE, HAD_DATABASE, HOME, KUBECONFIG, NODE_NAME, PROGRAM, SERVICE
from kairos_engine_rke2.upgrader import Rke2Upgrader
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.engine.health import server_health
from kairos_sdk.engine.node_status import OwnNode
from kairos_sdk.engine.teardown import delete_data
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.apply import WantedService, converge_service
from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.engine_service import SupervisedService
from kairos_sdk.service.installed_files import Disk


class Rke2Engine(Engine):
    """Runs Kubernetes as one service. Its state is on the disk, because Kubernetes outlives the agent."""

    needs_storage_class = True
    coredns_config_map = "rke2-coredns-rke2-coredns"

    def __init__(self, server: ServerSettings | None = None, agent: AgentSettings | None = None) -> None:
        self._server = server or ServerSettings()
        self._agent = agent or AgentSettings()
        self._disk = Disk(HOME)
        self._supervisor = detect_supervisor(HOME)  # systemd, OpenRC, or the agent itself
        self._node = OwnNode(restart_proxy="kairos engine restart")
        self._plan: NodePlan | None = None

    def _service(self, plan: NodePlan) -> Service:
        return service_for(plan, (self._server if plan.role.is_master else self._agent).in_force)

    async def installed(self) -> str | None:
        return await self.upgrader().installed()

    async def apply(self, plan: NodePlan) -> None:
        service = self._service(plan)
        program = shutil.which(PROGRAM)
        if program is None:
            raise EngineError(f"{PROGRAM} is not installed. Copy it to /usr/local/bin.")
        if self._disk.path(HAD_DATABASE).exists() and not self._disk.path(DATABASE).exists():
            raise EngineError(f"{DATABASE} is gone, so a start would create a second cluster. Run: kairos leave")
        later = [File(NODE_NAME, plan.node_name)]
        if plan.role.is_master and plan.attachment.interface:
            later.append(canal_manifest(plan.attachment.interface))
        wanted = WantedService(
            name=SERVICE,
            read_at_start=self._supervisor.files(service, program),
            read_later=tuple(later),
            data_directory=DATA,
            kubeconfig=KUBECONFIG if plan.role.is_master else "",
        )
        await converge_service(self._supervisor, self._disk, wanted)  # restarts it only if a file has changed
        self._plan = plan

    async def status(self) -> EngineStatus:
        try:
            return await self._status()
        except EngineError as error:
            return EngineStatus(EngineState.FAILED, str(error))

    async def _status(self) -> EngineStatus:
        saved = self._disk.state()
        if not saved.service:
            return EngineStatus(EngineState.ABSENT)
        if not await self._supervisor.is_running(SERVICE):
            self._node.forget()
            return EngineStatus(EngineState.FAILED, f"{SERVICE} is not running. See: kairos engine logs")
        node = await self._node.health(self._disk.path(f"{DATA}/agent/kubelet.kubeconfig"))
        if node.trouble:
            return EngineStatus(EngineState.FAILED if node.is_deleted else EngineState.STARTING, node.trouble)
        status = EngineStatus(EngineState.READY)
        if self._plan and self._plan.attachment.interface and node.pod_networks:
            status = replace(status, pods=PodNetworks(self._plan.attachment.interface, node.pod_networks, (PODS,)))
        return await self._as_master(status) if saved.kubeconfig else status

    async def _as_master(self, status: EngineStatus) -> EngineStatus:
        """Add what other nodes need to join, and what kubectl needs."""
        kubeconfig = self._disk.read(KUBECONFIG) or ""
        join_token = self._disk.read(f"{DATA}/server/token") or ""
        worker_token = self._disk.read(f"{DATA}/server/agent-token") or join_token
        server = await server_health(kubeconfig)
        if server.trouble or not join_token:
            return EngineStatus(EngineState.STARTING, server.trouble or "waiting for the join token")
        if not self._disk.path(HAD_DATABASE).exists():
            await finish_in_thread(self._disk.write, File(HAD_DATABASE, ""))
        if self._plan and self._plan.attachment.node_ip:
            kubeconfig = with_server(kubeconfig, self._plan.attachment.node_ip)
        return replace(
            status,
            join_token=SecretStr(join_token.strip()),
            worker_token=SecretStr(worker_token.strip()),
            kubeconfig=SecretStr(kubeconfig),
            nodes=server.nodes,
        )

    async def remove(self) -> None:
        await self._supervisor.stop(SERVICE)
        await finish_in_thread(self._disk.converge, ())
        directories = [self._disk.path(f"{DATA}/{name}") for name in ("server", "agent")]  # the pods' volumes stay
        await delete_data(directories, own_disks=directories)
        await asyncio.to_thread(self.upgrader().remove)
        self._disk.remove(KUBECONFIG)
        self._disk.remove(HAD_DATABASE)
        self._disk.forget()
        self._node.forget()

    async def drainer(self) -> Kubectl:
        return Kubectl((f"{DATA}/bin/kubectl", "--kubeconfig", KUBECONFIG))

    async def expel(self, node_name: str) -> None:
        kubectl = await self.drainer()
        if node := await kubectl.node(node_name):
            await kubectl.drain(node)
            await kubectl.delete(node.name)

    def datastore(self) -> Datastore:
        return Rke2Datastore(self._disk, self._supervisor, self._service)

    def upgrader(self) -> Rke2Upgrader:
        return Rke2Upgrader(self._disk, HOME)

    def data_directories(self) -> Sequence[Path]:
        return [Path(DATA)]

    async def service(self) -> SupervisedService | None:
        service = SupervisedService(self._supervisor, self._disk, without_secrets)
        return service if service.name else None

    def preview(self, plan: NodePlan) -> Preview:
        command, *flags = self._service(plan).arguments
        steps = tuple(Step(StepKind.ARGUMENT, flag, "set by the engine") for flag in flags)
        return Preview(SERVICE, f"{PROGRAM} {command}", steps, INBOUND)
