"""The lifecycle test's adapter for upstream Kubernetes."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kairos_testing.kubernetes.distribution import VERSION, fetch_older_kubernetes
from kairos_testing.lab import Machine
from kairos_testing.lifecycle.adapter import EngineAdapter, KubernetesProcess, Sections, max_pods_in, processes

_SERVICES = "10.99.0.0/16"


class Kubeadm(EngineAdapter):
    """Real Kubernetes in two minor versions. Creating the adapter downloads them once. Raises LabError."""

    name = "kubeadm"
    runs_pods = True
    patience = 400.0

    def __init__(self) -> None:
        self._distribution = fetch_older_kubernetes()
        self.first_version = self._distribution.version
        self._versions: dict[tuple[int, int, int], str] = {}

    async def install(self, machine: Machine, version: str) -> None:
        await self._distribution.install(machine)
        if version != self.first_version:
            for name in ("kubeadm", "kubelet"):
                link = machine.path(f"/usr/local/bin/{name}")
                link.unlink()
                link.symlink_to(self._distribution.prefix / "bin" / name)

    def next_version(self, version: str, *, is_minor: bool) -> str:
        return f"v{VERSION}"

    def release(self, version: str, directory: Path) -> Path:
        older = self._distribution.older
        return older if older and version == self.first_version else self._distribution.prefix / "bin"

    def own_settings(self, *, with_shared: bool) -> Sections:
        settings = self._distribution.settings()
        if with_shared:
            settings["cluster"]["networking"] = {"serviceSubnet": _SERVICES}
        return {"kubeadm": settings}

    def max_pods_settings(self, count: int) -> Sections:
        return {"kubeadm": {"kubelet_args": [f"--max-pods={count}"]}}

    def bad_settings(self, directory: Path) -> Sequence[Sections]:
        return ({"kubeadm": {"kubelet_args": ["--max-pods=110", "--no-such-flag"]}},)

    def running(self, machine: Machine) -> KubernetesProcess | None:
        found = {Path(line.partition(" ")[0]).name: (directory, line) for directory, line in processes(machine)}
        if "kubelet" not in found:
            return None
        directory, line = found["kubelet"]
        process = KubernetesProcess(
            version=self._version_of(directory), is_master=False, max_pods=max_pods_in(line), has_shared_settings=False
        )
        if "kube-apiserver" not in found:
            return process
        directory, line = found["kube-apiserver"]
        version = " and ".join(sorted({process.version, self._version_of(directory)}))
        return replace(process, version=version, is_master=True, has_shared_settings=_SERVICES in line)

    def _version_of(self, process: Path) -> str:
        """Ask the executable of a process for its version, once for each file. Raises OSError."""
        executable = process / "exe"
        status = executable.stat()
        key = (status.st_ino, status.st_size, status.st_mtime_ns)
        if key not in self._versions:
            done = subprocess.run([executable, "--version"], capture_output=True, text=True, check=False)
            self._versions[key] = done.stdout.strip().removeprefix("Kubernetes ")
        return self._versions[key]
