"""Finds and runs kubeadm and kubectl."""

from __future__ import annotations

import asyncio
import fcntl
import os
import re
from pathlib import Path
from subprocess import STDOUT
from typing import IO

from kairos_core import EngineError
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.kubelet import JOURNAL
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.commands import locate_program
from kairos_sdk.host.processes import run_process
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

PROGRAMS = {
    "kubeadm": "the package kubeadm",
    "kubelet": "the package kubelet",
    "kubectl": "the package kubectl",
    "ip": "the package iproute2",
    "nft": "the package nftables",
}
"""The binaries that the engine needs, and the package that provides each."""

KUBEADM_TIMEOUT = 1800.0
"""Seconds for one kubeadm command, which may pull images. kubeadm has shorter timeouts for its other steps."""

MAX_REASON = 400
"""Maximum characters of kubeadm's output in an error message."""

_DIRECTORIES = ("/usr/local/bin", "/usr/bin", "/opt/bin", "/usr/sbin", "/sbin")
_LOCK = "/run/kairos/kubeadm.lock"
_PREFLIGHT = re.compile(r"^\s*\[ERROR ([^\]]+)\]: (.*)$", re.MULTILINE)
_ERROR = re.compile(r"^error(?::| execution phase) ?(.*)$", re.MULTILINE)


def find(name: str, root: Path = Path("/")) -> str | None:
    """Return the path of a binary, or None."""
    return locate_program(name, [f"{directory}/{name}" for directory in _DIRECTORIES], root)


def require(name: str, root: Path = Path("/")) -> str:
    """Return the path of a binary. Raises EngineError if it is not installed."""
    program = find(name, root)
    if program is None:
        raise EngineError(
            f"{name} is not installed. Install {PROGRAMS[name]}; `kairos doctor` lists all missing programs."
        )
    return program


def kubectl_command(disk: Disk) -> tuple[str, ...]:
    """Return the command that runs kubectl as the administrator, without a proxy. Raises EngineError."""
    return "env", "NO_PROXY=*", require("kubectl", disk.root), f"--kubeconfig={disk.path(paths.ADMIN_KUBECONFIG)}"


async def run_kubeadm(disk: Disk, *arguments: str, program: str = "") -> None:
    """Run kubeadm, and kill it if the caller is cancelled. If it fails, save its output and raise EngineError.

    kubeadm inherits a lock, so that an agent waits for one that a killed agent has left running. `program` is the
    path of another kubeadm than the installed one.
    """
    command = program or require("kubeadm", disk.root), *arguments
    # kubeadm talks only to the cluster, and would copy proxy settings into the control plane's pods.
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    try:
        disk.path(_LOCK).parent.mkdir(parents=True, exist_ok=True)
        with disk.path(_LOCK).open("w") as lock:
            code, output = await _run(command, environment, lock)
    except TimeoutError:
        raise EngineError(f"kubeadm {arguments[0]} did not finish within {KUBEADM_TIMEOUT:.0f} s.") from None
    except OSError as error:
        raise EngineError(f"cannot run kubeadm: {error}") from None
    if code:
        output = JOURNAL.blotted(output, ())
        await finish_in_thread(disk.write, File(paths.KUBEADM_LOG, output))
        raise EngineError(f"kubeadm {arguments[0]} failed: {failure_reason(output)} (see {paths.KUBEADM_LOG})")


def failure_reason(output: str) -> str:
    """Return why kubeadm failed: the failed preflight checks if any, otherwise its error or its last output line."""
    checks = [f"{message.strip()} [{name}]" for name, message in _PREFLIGHT.findall(output)]
    reasons = checks or _ERROR.findall(output)[-1:] or output.strip().splitlines()[-1:] or ["no output"]
    reason = "; ".join(reasons).removeprefix("error execution phase ")
    return reason if len(reason) <= MAX_REASON else f"{reason[:MAX_REASON]}…"


async def _run(command: tuple[str, ...], environment: dict[str, str], lock: IO[str]) -> tuple[int, str]:
    async with asyncio.timeout(KUBEADM_TIMEOUT):
        while not _try_lock(lock):  # noqa: ASYNC110 - another process holds it
            await asyncio.sleep(0.5)
        code, output, _ = await run_process(
            *command, timeout=None, stderr=STDOUT, env=environment, pass_fds=[lock.fileno()]
        )
    return code, output


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
