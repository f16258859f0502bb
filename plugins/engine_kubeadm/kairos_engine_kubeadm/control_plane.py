"""Stops or restarts the control plane's containers, which keep running when the kubelet stops."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from kairos_core import EngineError
from kairos_engine_kubeadm.kubelet import SERVICE
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

COMMIT_DELAY = 0.3
"""Seconds until etcd has written an acknowledged change to its database file. It does that every 0.1 s."""

STOP_TIMEOUT = 20.0
"""Seconds that a process has to exit after a signal."""

START_TIMEOUT = 360.0
"""Seconds that the kubelet has to start a container again. After several crashes it waits for five minutes."""

_API = ("kube-apiserver",)


async def stop_control_plane(disk: Disk, supervisor: Supervisor) -> None:
    """Stop the API server, the kubelet, and then the other static pods of a master. Raises EngineError.

    The API server is killed first, so that etcd's file is complete even if the power fails after the kubelet is
    disabled. It keeps no state, and would take up to a minute to stop by itself.
    """
    proc = disk.path("/proc")
    await _end(proc, _API, signal.SIGKILL)
    await asyncio.sleep(COMMIT_DELAY)
    await supervisor.stop(SERVICE)
    await _end(proc, (*_API, "kube-controller-manager", "kube-scheduler"), signal.SIGKILL)
    if not (await _end(proc, ("etcd",), signal.SIGTERM) or await _end(proc, ("etcd",), signal.SIGKILL)):
        raise EngineError("etcd does not exit after SIGKILL: it is blocked in the kernel. Reboot.")


async def restart_control_plane(disk: Disk) -> None:
    """Restart a master's static pods: kill their processes, and wait until the kubelet starts them again.

    Raises EngineError.
    """
    proc = disk.path("/proc")
    programs = (*_API, "kube-controller-manager", "kube-scheduler")
    await _end(proc, programs, signal.SIGKILL)
    if not await _end(proc, ("etcd",), signal.SIGTERM):
        await _end(proc, ("etcd",), signal.SIGKILL)
    deadline = time.monotonic() + START_TIMEOUT
    while missing := {*programs, "etcd"} - set((await asyncio.to_thread(_programs, proc)).values()):
        if time.monotonic() > deadline:
            raise EngineError(f"the kubelet has not started {min(missing)} again. See: kairos engine logs")
        await asyncio.sleep(1)


def running_program(disk: Disk, name: str) -> Path:
    """Return a path to the binary of a running static pod, in its container's files. Raises EngineError, OSError."""
    proc = disk.path("/proc")
    for pid, program in _programs(proc).items():
        if program == name:
            return proc / f"{pid}/root" / (proc / f"{pid}/exe").readlink().relative_to("/")
    raise EngineError(f"{name} does not run on this master. See: kairos status")


def _programs(proc: Path) -> dict[int, str]:
    """Return the result of `_program` for each process."""
    return {pid: _program(proc, pid) for pid in (int(path.name) for path in proc.glob("[0-9]*"))}


async def _end(proc: Path, programs: Collection[str], number: signal.Signals) -> bool:
    """Send a signal to these programs of the control plane. Return True when they have exited, False at the timeout."""
    pids = [pid for pid, program in (await asyncio.to_thread(_programs, proc)).items() if program in programs]
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    deadline = time.monotonic() + STOP_TIMEOUT
    while (is_running := any(_program(proc, pid) for pid in pids)) and time.monotonic() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return not is_running


def _program(proc: Path, pid: int) -> str:
    """Return the program name of a process if it may belong to a kubeadm static pod, else "".

    Those use this machine's network, unlike the control plane of a cluster that runs in containers.
    """
    with suppress(OSError):
        command = (proc / f"{pid}/cmdline").read_text(errors="replace")
        if "=/etc/kubernetes/" in command and (proc / f"{pid}/ns/net").readlink() == (proc / "self/ns/net").readlink():
            return command.partition("\0")[0].rpartition("/")[2]
    return ""
