"""The health of k3s on this machine: ready while its node is ready in Kubernetes, else the reason in one sentence."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace

from kairos_core import (
    Disk,
    ElasticIp,
    EngineState,
    EngineStatus,
    OwnNode,
    Supervisor,
    ask_kubelet,
    is_same_message,
    server_health,
)
from kairos_engine_k3s.crash_loop import CrashLoop
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.log_patterns import JOURNAL
from kairos_engine_k3s.membership import way_back

_JOIN_ANEW = "To let it join again: kairos engine restart"
_LOOPS = "k3s ends soon after each start"
_BOOKMARK = 1000
"""Characters by which a place in the log is found again: several lines, and so a time."""


class Examiner:
    """Reports the status of the service of a launch.

    A message that differs from the last one in numbers alone, such as the port of a connection, does not replace it:
    each new message travels to every node, and into the agent's log. Errors that k3s logged before it last became
    ready are mended, and never told.
    """

    def __init__(self, supervisor: Supervisor, disk: Disk, clock: Callable[[], float] = time.monotonic) -> None:
        self._supervisor, self._disk, self._clock = supervisor, disk, clock
        self._node, self._elastic = OwnNode(clock, restart_proxy="kairos engine restart"), ElasticIp()
        self._loop = CrashLoop()
        self._launch: Launch | None = None
        self._mended = ""
        """How the log ended when k3s became ready."""
        self._told = EngineStatus(EngineState.ABSENT)

    async def status(self, launch: Launch) -> EngineStatus:
        """Return the status of k3s, without the credentials that a master gives to other nodes. Raises EngineError."""
        if launch != self._launch:  # it may be restarted for the change, which is no crash
            self._launch, self._loop = launch, CrashLoop()
        status = await self._look(launch)
        if status.state is EngineState.READY and self._told.state is not EngineState.READY:
            self._mended = (await self._supervisor.log(launch.service))[-_BOOKMARK:]
        is_old = replace(status, message="") == replace(self._told, message="")
        if not is_old or not is_same_message(status.message, self._told.message):
            self._told = status
        return self._told

    async def _look(self, launch: Launch) -> EngineStatus:
        if not await self._supervisor.is_running(launch.service):
            self._node.forget()
            return await self._end(launch)
        self._loop.note_running(self._clock())
        if self._loop.is_on:
            return await self._trouble(launch, EngineState.FAILED, _LOOPS)
        return await self._readiness(launch)

    async def _readiness(self, launch: Launch) -> EngineStatus:
        """Say whether a k3s that runs is ready, or why not."""
        nodes: tuple[str, ...] = ()
        if launch.is_server:
            kubeconfig = await self._credentials(launch)
            if not kubeconfig:
                return await self._trouble(launch, EngineState.STARTING, "k3s is starting")
            health = await server_health(kubeconfig)
            if health.trouble:
                return await self._trouble(launch, EngineState.STARTING, _explained(health.trouble, launch))
            nodes = health.nodes
            if launch.endpoint and (trouble := await self._elastic.trouble(kubeconfig, launch.endpoint)):
                return await self._trouble(launch, EngineState.STARTING, trouble)
        if launch.runs_node and (status := await self._node_trouble(launch)):
            return status
        message = "k3s serves the cluster" if launch.is_server else "k3s runs as an agent of the cluster"
        return EngineStatus(EngineState.READY, message, nodes=nodes)

    async def _end(self, launch: Launch) -> EngineStatus:
        """Say why k3s does not run."""
        if await self._supervisor.is_stopped(launch.service):
            self._loop = CrashLoop()
            return EngineStatus(EngineState.STOPPED, "k3s was stopped here. To start it: kairos engine start")
        self._loop.note_ended(self._clock())
        return await self._trouble(launch, EngineState.FAILED, _LOOPS if self._loop.is_on else "k3s has ended")

    async def _credentials(self, launch: Launch) -> str:
        """Return the administrator's kubeconfig once k3s has written it and the join token; else nothing."""
        token = await asyncio.to_thread(self._disk.read, f"{launch.data_directory}/server/node-token")
        return (token and await asyncio.to_thread(self._disk.read, launch.kubeconfig)) or ""

    async def _node_trouble(self, launch: Launch) -> EngineStatus | None:
        """Return why this machine's node is not ready; None when it is."""
        if launch.health_port and not await ask_kubelet(launch.health_port):  # an operator may switch it off by 0
            self._node.forget()
            return await self._trouble(launch, EngineState.STARTING, "k3s is joining the cluster")
        kubeconfig = self._disk.path(f"{launch.data_directory}/agent/kubelet.kubeconfig")
        node = await self._node.health(kubeconfig)
        if not node.trouble:
            return None
        if node.has_stale_proxy:
            return EngineStatus(EngineState.STARTING, node.trouble)
        status = await self._trouble(launch, EngineState.STARTING, node.trouble)
        if node.is_deleted and status.state is not EngineState.FAILED:  # else the log says why it cannot join
            return EngineStatus(EngineState.FAILED, f"{node.trouble}. {_JOIN_ANEW}")
        return status

    async def _trouble(self, launch: Launch, state: EngineState, message: str) -> EngineStatus:
        """Return a status with the error in k3s' log, else with `message`. A lasting error is a failure."""
        log = await self._supervisor.log(launch.service)
        if self._mended in log:  # else the end of the log has moved past it
            log = log[log.index(self._mended) + len(self._mended) :]
        if reason := JOURNAL.repeated_end(log, launch.secrets):
            return EngineStatus(EngineState.FAILED, f"{_LOOPS}; {reason.message}")
        status = JOURNAL.explained(EngineStatus(state, message), log, launch.secrets)
        advice = way_back(status.message, launch)
        return replace(status, message=advice) if advice else status


def _explained(trouble: str, launch: Launch) -> str:
    """Add to a complaint about etcd that etcd needs a majority of the masters."""
    is_alone = "etcd" not in trouble or not launch.has_etcd
    return trouble if is_alone else f"{trouble}, which needs more than half of the masters"
