"""Lists and stops the pods in k3s' container runtime.

The containers outlive k3s, but its containerd does not. So while k3s is stopped, containerd runs here without it.
The runtime of `--container-runtime-endpoint` keeps running. With `--docker`, only a running k3s offers this interface.
Source: k3s-io/k3s, pkg/agent/containerd, pkg/agent/config/config_linux.go and pkg/daemons/agent/agent_linux.go.
"""

import asyncio
import logging
import os
import re
import time
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from subprocess import DEVNULL

from kairos_core import EngineError
from kairos_core.interfaces.running_pods import RunningPods
from kairos_core.system.files import is_present
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor
lazy from kairos_engine_k3s.isolated import child_of_agent
lazy from kairos_sdk.engine.container_runtime import ContainerRuntime

STATE = "/run/k3s/containerd"
"""containerd's directory. It is missing after a reboot, and with another container runtime."""

SOCKET = f"{STATE}/containerd.sock"

KUBELET_SETTINGS = "agent/etc/kubelet.conf.d/00-k3s-defaults.conf"
"""The file below the data directory in which k3s names the runtime's socket to the kubelet."""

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

    async def uids(self) -> set[str] | None:
        if (socket := await asyncio.to_thread(self._find_socket)) is None:
            return None
        runtime = ContainerRuntime(self._disk.path(socket))
        async with self._changing, AsyncExitStack() as stack:
            if socket == SOCKET and not await _answers(runtime):
                await stack.enter_async_context(self._without_k3s(socket))
            return {pod.uid for pod in await runtime.pods()}

    async def stop(self, uids: Collection[str], *, except_replicas: bool = False) -> None:
        if not uids or (socket := await asyncio.to_thread(self._find_socket)) is None:
            return
        runtime = ContainerRuntime(self._disk.path(socket))
        async with self._changing, AsyncExitStack() as stack:
            may_have_kubelet = socket != SOCKET or await _answers(runtime)
            if not may_have_kubelet:
                await stack.enter_async_context(self._without_k3s(socket))
            chosen = set()
            for pod in await runtime.pods():
                may_run = bool(pod.containers) or may_have_kubelet
                if pod.uid in uids and may_run and not (except_replicas and await runtime.is_replica(pod)):
                    _log.info("stopping the pod %s, because the restored cluster does not run it here", pod.name)
                    chosen.add(pod.uid)
            if not chosen:
                return
            if may_have_kubelet:  # it would start them again
                await stack.enter_async_context(self._without_k3s(socket))
            await runtime.stop([pod for pod in await runtime.pods() if pod.uid in chosen])

    def _find_socket(self) -> str | None:
        """Return the socket of the runtime that k3s has last used, if that can answer without k3s."""
        state = self._disk.state()
        if not state.service:
            return None
        settings = self._disk.read(f"{state.data_directory}/{KUBELET_SETTINGS}") or ""
        named = re.search(r"^containerRuntimeEndpoint: unix://(/.+)", settings, re.MULTILINE)
        if named and not named[1].startswith("/run/k3s/"):
            return named[1] if is_present(self._disk.path(named[1])) else None
        return SOCKET if is_present(self._disk.path(STATE)) else None

    @asynccontextmanager
    async def _without_k3s(self, socket: str) -> AsyncIterator[None]:
        """Stop k3s, and run its containerd in its place, if that is the runtime."""
        state = await asyncio.to_thread(self._disk.state)
        await self._supervisor.stop(state.service)
        if socket != SOCKET:
            yield
            return
        address = self._disk.path(SOCKET)
        data = self._disk.path(state.data_directory)
        programs = data / "data/current/bin"
        command = (
            str(programs / "containerd"),
            f"--config={data / 'agent/etc/containerd/config.toml'}",
            # An older template of the user's may lack these.
            *(f"--address={address}", f"--state={address.parent}", f"--root={data / 'agent/containerd'}"),
        )
        environment = {"PATH": f"{programs}:{os.environ.get('PATH', os.defpath)}:{programs / 'aux'}"}
        deadline = time.monotonic() + START_TIMEOUT
        try:
            async with child_of_agent(command, environment, DEVNULL) as process:
                while not await _answers(ContainerRuntime(address)):
                    if process.returncode is not None or time.monotonic() > deadline:
                        raise EngineError(f"containerd does not start. To see why, run: {' '.join(command)}")
                    await asyncio.sleep(POLL)
                yield
        except OSError as error:
            raise EngineError(f"cannot run {command[0]}: {error.strerror}") from None


async def _answers(runtime: ContainerRuntime) -> bool:
    try:
        await runtime.pods()
    except EngineError:
        return False
    return True
