"""Lists and stops the pods in k3s' containerd.

The containers outlive k3s, but containerd does not. So while k3s is stopped, containerd runs here without it.
Source: k3s-io/k3s, pkg/agent/containerd and pkg/agent/config/config_linux.go.
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from subprocess import DEVNULL

from kairos_core import EngineError
from kairos_core.interfaces.running_pods import RunningPods
from kairos_core.system.files import is_present
from kairos_engine_k3s.isolated import child_of_agent
from kairos_sdk.engine.container_runtime import ContainerRuntime
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

STATE = "/run/k3s/containerd"
"""containerd's directory. It is missing after a reboot, and with another container runtime."""

START_TIMEOUT = 60.0
"""Seconds for containerd to find its containers again."""

POLL = 0.1
"""Seconds between two checks whether it has."""

_log = logging.getLogger(__name__)


class K3sRunningPods(RunningPods):
    """`changing` is the engine's lock for changes of the k3s service."""

    def __init__(self, disk: Disk, supervisor: Supervisor, changing: asyncio.Lock) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._changing = changing
        self._socket = disk.path(f"{STATE}/containerd.sock")
        self._runtime = ContainerRuntime(self._socket)

    async def uids(self) -> set[str] | None:
        if not await asyncio.to_thread(self._has_containerd):
            return None
        async with self._changing, self._any_containerd():
            return {pod.uid for pod in await self._runtime.pods()}

    async def stop(self, uids: Collection[str], *, except_replicas: bool = False) -> None:
        if not uids or not await asyncio.to_thread(self._has_containerd):
            return
        async with self._changing, AsyncExitStack() as stack:
            is_alone = await stack.enter_async_context(self._any_containerd())
            chosen = set()
            for pod in await self._runtime.pods():
                may_run = bool(pod.containers) or not is_alone
                if pod.uid in uids and may_run and not (except_replicas and await self._runtime.is_replica(pod)):
                    _log.info("stopping the pod %s, because the restored cluster does not run it here", pod.name)
                    chosen.add(pod.uid)
            if not chosen:
                return
            if not is_alone:  # the kubelet would start them again
                await stack.enter_async_context(self._own_containerd())
            await self._runtime.stop([pod for pod in await self._runtime.pods() if pod.uid in chosen])

    def _has_containerd(self) -> bool:
        return bool(self._disk.state().service) and is_present(self._disk.path(STATE))

    @asynccontextmanager
    async def _any_containerd(self) -> AsyncIterator[bool]:
        """Use the containerd of a running k3s, if it answers. Yields True if k3s is stopped."""
        if await self._answers():
            yield False
        else:
            async with self._own_containerd():
                yield True

    @asynccontextmanager
    async def _own_containerd(self) -> AsyncIterator[None]:
        state = await asyncio.to_thread(self._disk.state)
        await self._supervisor.stop(state.service)
        data = self._disk.path(state.data_directory)
        programs = data / "data/current/bin"
        command = (
            str(programs / "containerd"),
            f"--config={data / 'agent/etc/containerd/config.toml'}",
            # An older template of the user's may lack these.
            *(f"--address={self._socket}", f"--state={self._socket.parent}", f"--root={data / 'agent/containerd'}"),
        )
        environment = {"PATH": f"{programs}:{os.environ.get('PATH', os.defpath)}:{programs / 'aux'}"}
        deadline = time.monotonic() + START_TIMEOUT
        try:
            async with child_of_agent(command, environment, DEVNULL) as process:
                while not await self._answers():
                    if process.returncode is not None or time.monotonic() > deadline:
                        raise EngineError(f"containerd does not start. To see why, run: {' '.join(command)}")
                    await asyncio.sleep(POLL)
                yield
        except OSError as error:
            raise EngineError(f"cannot run {command[0]}: {error.strerror}") from None

    async def _answers(self) -> bool:
        try:
            await self._runtime.pods()
        except EngineError:
            return False
        return True
