"""The interface between the lifecycle test and an engine."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_testing.lab import Machine

Sections = Mapping[str, Any]
"""The top-level sections of a cloud-config."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KubernetesProcess:
    """How Kubernetes runs on a machine. `max_pods` is the kubelet's `--max-pods`, the setting that the test applies."""

    version: str
    is_master: bool
    max_pods: int | None
    has_shared_settings: bool


class EngineAdapter(ABC):
    """Installs an engine on lab machines, and observes it without asking Kairos. One object serves all seeds."""

    name: str
    """The value of `p2p.plugins.engine`."""

    first_version: str
    """The version of Kubernetes on new machines, as `kairos status` shows it."""

    reports_replaced_pods = False
    """True if `replaced_pods` works. The test then keeps a pod on each machine, whose image does not exist."""

    runs_pods = False
    """True if pods really start, and the machines have the test kit's BusyBox image."""

    is_kept_by_cluster = False
    """True if later machines get Kubernetes from the cluster. `install` then gets "" as their version."""

    patience = 90.0
    """Seconds for which an unsettled cluster may show no progress."""

    @property
    def longest_wait(self) -> float:
        """Seconds for a command to end, or for the cluster to settle."""
        return 5 * self.patience

    @abstractmethod
    async def install(self, machine: Machine, version: str) -> None:
        """Install Kubernetes on a blank machine. Raises LabError."""

    @abstractmethod
    def next_version(self, version: str, *, is_minor: bool) -> str:
        """Return the version to upgrade to: of the wanted kind if there is one, and `version` if none is newer."""

    @abstractmethod
    def release(self, version: str, directory: Path) -> Path:
        """Return a directory for `kairos upgrade kubernetes --from`. New files go into `directory`."""

    @abstractmethod
    def own_settings(self, *, with_shared: bool) -> Sections:
        """Return the engine's part of a machine's file. `with_shared` adds settings that all masters must share."""

    @abstractmethod
    def max_pods_settings(self, count: int) -> Sections:
        """Return settings that give the kubelets of masters and workers the flag `--max-pods`."""

    @abstractmethod
    def bad_settings(self, directory: Path) -> Sequence[Sections]:
        """Return settings that must be refused or taken back. Files that they name go into `directory`."""

    @abstractmethod
    def running(self, machine: Machine) -> KubernetesProcess | None:
        """Return what runs on a machine now. This is called every second, so it should start no process."""

    def starts(self, machine: Machine) -> Sequence[KubernetesProcess]:
        """Return every start of Kubernetes from this disk, oldest first, if the adapter can tell."""
        return ()

    def replaced_pods(self, machine: Machine) -> Sequence[str]:
        """Return the names of the pods that the plugin `failover` has deleted through this machine's API server."""
        return ()


def processes(machine: Machine) -> Iterator[tuple[Path, str]]:
    """Yield the directory in /proc and the command line of each process of a machine."""
    for directory in machine.path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            yield directory, (directory / "cmdline").read_text(errors="replace").replace("\0", " ")


def max_pods_in(command_line: str) -> int | None:
    """Return the last value of `max-pods` in a command line."""
    found = re.findall(r"max-pods=(\d+)", command_line)
    return int(found[-1]) if found else None


def minor_of(version: str) -> int:
    """Return 34 for v1.34.3."""
    return int(version.split(".")[1])
