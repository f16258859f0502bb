"""Keeps memory back from pods, so that a pod that leaks cannot stall the agent, the VPN and Kubernetes itself.

The kubelet subtracts the reserve from the node's allocatable memory, and limits the cgroup of all pods to the rest.
An eviction threshold would not do: the kubelet checks it every ten seconds, and not at all once the machine thrashes.

A reserve lowers what pods may request, so a node gets it unasked only if Kubernetes is installed with it. A marker
among the service's files records that. A node that joins follows the masters, so that it has room for the pods of an
equal machine.
"""

from __future__ import annotations

import copy
import os
import re
from collections.abc import Sequence

from kairos_core.errors import EngineError
from kairos_core.model import Command, Finding, NodePlan, Remedy, Severity
from kairos_core.settings import Settings, setting
from kairos_sdk.engine.kubelet_memory import KubeletOptions
from kairos_sdk.service.definition import MARK, File, Home
from kairos_sdk.service.installed_files import Disk, DiskState

__all__ = ["MemoryReserve", "ReserveSettings"]

_SIZES = (
    (12288, 1024, 2048),
    (6144, 768, 1536),
    (3072, 640, 1280),
    (1536, 512, 896),
    (0, 400, 448),
)
"""In MiB: above which memory a row applies, the reserve, and the reserve with a control plane outside of pods.

The system, Kairos, the kubelet and the container runtime need about 400 MiB, and more with each pod. The steps lie
between the usual sizes of machines, so that a kernel that reports a little less changes nothing. Other figures would
restart Kubernetes at an upgrade, and change the allocatable memory of existing nodes.
"""

_LEAST_MEMORY = 256
"""MiB below which nothing is reserved. The kubelet does not start if the reserve and its own 100 MiB exceed memory."""

_TURN_ON = "echo 'memory_reserve: {enabled: true}' > reserve.yaml && kairos apply reserve.yaml"


class ReserveSettings(Settings):
    """The section `memory_reserve`, which all engines read."""

    enabled: bool | None = setting(
        default=None, description="keep memory back from pods; default: in clusters that were created with a reserve"
    )


def reserve_size(total: int, *, has_control_plane: bool) -> int:
    """Return the MiB to keep back on a machine with `total` MiB. Pods always get at least half."""
    if total < _LEAST_MEMORY:
        return 0
    _, plain, with_control_plane = next(row for row in _SIZES if total > row[0])
    half = total // 128 * 64
    return min(with_control_plane if has_control_plane else plain, half)


class MemoryReserve:
    """The memory reserve of one engine on this machine. Its methods block.

    Their argument `kubeconfig` is the path of the kubelet's own. It shows that Kubernetes has run here, even if Kairos
    did not install it or has lost its records.
    """

    def __init__(self, disk: Disk, home: Home, settings: ReserveSettings | None = None) -> None:
        self._disk = disk
        self._enabled = settings.enabled if settings else None
        self._marker = File(f"{home.state}/reserves-memory", f"{MARK}\n", restarts=False)
        self._is_for_new_nodes = True

    def for_plan(self, plan: NodePlan) -> MemoryReserve:
        """Return the reserve for applying a plan: a new node gets none by default if its cluster has none."""
        reserve = copy.copy(self)
        reserve._is_for_new_nodes = not plan.lacks_reserve
        return reserve

    def is_lacking(self, kubeconfig: str) -> bool:
        """Return a master's `EngineStatus.lacks_reserve`."""
        return not (self._enabled or self._is_default(kubeconfig))

    def flag(self, kubelet: KubeletOptions, kubeconfig: str, *, has_control_plane: bool) -> str | None:
        """Return the kubelet's flag as `name=value`, or None if this node gets no reserve from Kairos.

        `has_control_plane` is True if the API server and the datastore run on this machine, and not in pods.
        """
        is_wanted = self._is_default(kubeconfig) if self._enabled is None else self._enabled
        size = reserve_size(self._total(), has_control_plane=has_control_plane) if is_wanted else 0
        name = kubelet.flag_for_reserve(self._disk) if size else None
        return f"{name}=memory={size}Mi" if name else None

    def files(self, kubeconfig: str) -> tuple[File, ...]:
        """Return the files to add to `WantedService.read_later`."""
        return (self._marker,) if self._is_default(kubeconfig) else ()

    def examine(self, kubelet: KubeletOptions, kubeconfig: str) -> Sequence[Finding]:
        """Return a note if this node has no reserve, and the user has not chosen that."""
        if self._enabled is not None or self._is_default(kubeconfig) or self._total() < _LEAST_MEMORY:
            return ()
        if kubelet.flag_for_reserve(self._disk) is None:
            return ()
        message = "no memory is kept back from pods, so a pod without a limit can stall this node"
        remedy = Remedy(
            "a reserve lowers what pods may request and use, so on cgroup v2 it can kill running pods at once. To "
            "reserve some on all nodes: ",
            Command(_TURN_ON),
        )
        return (Finding("memory", Severity.NOTE, message, remedy, code="memory-not-reserved"),)

    def _is_default(self, kubeconfig: str) -> bool:
        """Return True if Kubernetes was installed with a reserve, or will be."""
        try:
            state = self._disk.state()
        except EngineError:  # damaged, or a preview runs without root
            state = DiskState()
        if self._marker.path in state.files or os.path.exists(self._disk.path(self._marker.path)):
            return True
        if state.service or not self._is_for_new_nodes:
            return False
        # A restore on a new machine records the directory, and may create the kubeconfig before there is a service.
        return bool(state.data_directory) or not os.path.exists(self._disk.path(kubeconfig))

    def _total(self) -> int:
        """Return the machine's memory in MiB as the kubelet reads it, or 0 if it is unknown."""
        found = re.search(r"^MemTotal:\s*(\d+) kB", self._disk.read("/proc/meminfo") or "", re.MULTILINE)
        return int(found[1]) // 1024 if found else 0
