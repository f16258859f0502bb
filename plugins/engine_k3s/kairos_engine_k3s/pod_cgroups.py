"""Removes the cgroups that the kubelet has created for its pods. Nothing else does so before the next boot.

Source: kubernetes/kubernetes, pkg/kubelet/cm (defaultNodeAllocatableCgroupName); cgroups(7), "Removing cgroups".
"""

from __future__ import annotations

import asyncio
import logging
import os
from pathlib import Path

from kairos_core import EngineError
from kairos_sdk.service.supervisor import run_program

_CGROUP = "kubepods"
_SLICE = "kubepods.slice"
"""The name of that cgroup if systemd manages it, which k3s chooses when it runs as a service with cgroup v2."""

_log = logging.getLogger(__name__)


async def remove_pod_cgroups(root: Path) -> None:
    """Remove the cgroups of pods whose containers were killed. One that stays is only logged."""
    top = root / "sys/fs/cgroup"
    try:
        if root == Path("/") and _find(top, _SLICE):
            await run_program("systemctl", "stop", _SLICE)
        for cgroup in (*_find(top, _SLICE), *_find(top, _CGROUP)):
            await asyncio.to_thread(_remove, cgroup)
    except (EngineError, OSError) as error:
        _log.warning("cannot remove the cgroups of the pods: %s. Reboot to clear them", error)


def _find(top: Path, name: str) -> list[Path]:
    """cgroup v1 has a hierarchy for each controller, and links to some of them."""
    return sorted({each.resolve() for pattern in (name, f"*/{name}") for each in top.glob(pattern)})


def _remove(cgroup: Path) -> None:
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)
