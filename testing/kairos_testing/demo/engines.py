"""The Kubernetes distributions that the demo can run, and how it selects one."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core.errors import KairosError
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_testing.k3s import VERSION as FAKE_VERSION
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes import Distribution, K3sRelease, fetch_kubernetes
from kairos_testing.kubernetes.cache import Progress
from kairos_testing.lab import Lab, LabError, Machine

MASTER_MEMORY = 900 << 20
"""Bytes of memory that a master with a real Kubernetes needs: its measured use plus 25 %."""

WORKER_MEMORY = 300 << 20
"""The same for a worker."""

_MEMORY_LIMITS = ("sys/fs/cgroup/memory.max", "sys/fs/cgroup/memory/memory.limit_in_bytes")


class DemoEngine(ABC):
    """A Kubernetes distribution for the demo. `name` appears in the JSON output, and `title` on the screen."""

    name: str
    title: str
    plugin = "k3s"
    is_real = True
    has_dns = False

    @abstractmethod
    async def install(self, lab: Lab, nodes: Sequence[Machine]) -> None:
        """Install Kubernetes on the nodes, and kubectl on all machines of the lab. Raises LabError."""

    def sections(self) -> dict[str, Any]:
        """Return the engine's sections of kairos.yaml."""
        return {}


class FakeK3s(DemoEngine):
    """The fake k3s, which runs no pods."""

    name = "stand-in"
    title = "a fake Kubernetes, which runs no pods"
    is_real = False

    async def install(self, lab: Lab, nodes: Sequence[Machine]) -> None:
        install_fake_k3s(lab.programs)
        _add_k3s_kubectl(lab)


class RealK3s(DemoEngine):
    """A real k3s. The machines cannot reach a registry, so k3s uses the test kit's pause image and no add-ons."""

    name = "k3s"

    def __init__(self, program: Path) -> None:
        self._release = K3sRelease.without_images(program)
        self.title = f"k3s {self._release.version}"

    async def install(self, lab: Lab, nodes: Sequence[Machine]) -> None:
        (lab.programs / "k3s").symlink_to(self._release.program)
        _add_k3s_kubectl(lab)
        for node in nodes:
            await self._release.add_images(node, "demo", self._release.images)

    def sections(self) -> dict[str, Any]:
        return self._release.sections(installs=False)


class UpstreamKubernetes(DemoEngine):
    """Upstream Kubernetes, set up with kubeadm."""

    name = "kubeadm"
    plugin = "kubeadm"
    has_dns = True

    def __init__(self, distribution: Distribution) -> None:
        self._distribution = distribution
        self.title = f"Kubernetes {distribution.version} (kubeadm)"

    async def install(self, lab: Lab, nodes: Sequence[Machine]) -> None:
        (lab.programs / "kubectl").symlink_to(self._distribution.kubectl)
        await asyncio.gather(*map(self._distribution.install, nodes))

    def sections(self) -> dict[str, Any]:
        return {"kubeadm": self._distribution.settings()}


def installed_engine() -> DemoEngine:
    """Return the real k3s if one is on the PATH, else the fake."""
    program = _real_k3s()
    return RealK3s(program) if program else FakeK3s()


def choose_engine(name: str, masters: int, workers: int, progress: Progress, warn: Callable[[str], None]) -> DemoEngine:
    """Download and return the selected Kubernetes distribution: `auto`, `k3s`, `kubeadm` or `fake`.

    If a real one cannot run here, `auto` passes the reason to `warn` and returns the fake. The others raise LabError.
    """
    if name == "fake":
        return FakeK3s()
    try:
        asyncio.run(_try_containers())
        check_memory(masters, workers)
        program = None if name == "kubeadm" else _real_k3s()
        if program or name == "k3s":
            _check_plugin("k3s")
            from kairos_testing.demo.k3s_download import fetch_k3s

            return RealK3s(program or fetch_k3s(progress))
        _check_plugin("kubeadm")
        return UpstreamKubernetes(fetch_kubernetes(progress))
    except KairosError as error:
        reason = " ".join(str(error).split())
        if name != "auto":
            raise LabError(f"cannot run --engine {name}: {reason}") from None
        warn(reason)
        return FakeK3s()


def check_memory(masters: int, workers: int, root: Path = Path("/")) -> None:
    """Raise LabError if the host or the current container has too little memory for these nodes."""
    found = re.search(r"^MemAvailable: *(\d+) kB", (root / "proc/meminfo").read_text(), re.MULTILINE)
    amounts = [int(found[1]) << 10] if found else []
    for name in _MEMORY_LIMITS:
        with suppress(OSError, ValueError):  # no such cgroup, or the limit is "max"
            amounts.append(int((root / name).read_text()))
    needed = masters * MASTER_MEMORY + workers * WORKER_MEMORY
    if (available := min(amounts, default=needed)) < needed:
        raise LabError(
            f"the nodes need {needed >> 20} MiB of memory, and {available >> 20} MiB are available. Use fewer nodes"
        )


async def _try_containers() -> None:
    async with Lab(1, containers=True):
        pass


def _check_plugin(name: str) -> None:
    if name not in load_plugins().offers(Kind.ENGINE):
        raise LabError(
            f"the plugin kairos-engine-{name} is not installed. Run: kairos plugins install --official engine_{name}"
        )


def _real_k3s() -> Path | None:
    found = shutil.which("k3s")
    return Path(found).absolute() if found and FAKE_VERSION not in _k3s_version(Path(found)) else None


def _k3s_version(program: Path) -> str:
    """Return the version from the line `k3s version VERSION`, or an empty string."""
    try:
        output = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=30, check=False).stdout
    except OSError, subprocess.TimeoutExpired:
        return ""
    return output.partition("\n")[0].partition(" version ")[2]


def _add_k3s_kubectl(lab: Lab) -> None:
    script = lab.programs / "kubectl"
    script.write_text('#!/bin/sh\nexec k3s kubectl "$@"\n')
    script.chmod(0o755)
