"""Removes k0s' containers, data and firewall chains from this machine.

`k0s reset` leaves the chains until a reboot. It deletes the whole data directory and /run/k0s, and enters the mounts
that it overlooks: those with a space in their path, and those behind a link.
Source: pkg/cleanup of k0sproject/k0s; docs.k0sproject.io, reset.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Iterable
from pathlib import Path

from kairos_core import EngineError
from kairos_engine_k0s.binary import reset
from kairos_engine_k0s.launch import DATA_DIRECTORY, HOME
from kairos_sdk.engine.teardown import delete_data, require_no_mounts, unmount_below, unmount_volumes
from kairos_sdk.errors import OperationError
from kairos_sdk.firewall.iptables_programs import delete_chains
from kairos_sdk.host.mounts import mounts_below
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.installed_files import Disk

CHAINS = ("KUBE-", "CNI-")
"""The prefixes of the iptables chains that are deleted. They would keep sending this machine's ports to pods."""

KEYS = ("pki", "etcd", "db", "kubelet*.conf", "kubelet/pki", "*.until-*", "kairos-restore")
"""The parts of the data directory that have the cluster's keys and Secrets."""

OTHER_DATA = (
    *("bin", "containerd", "helmhome", "images", "kubelet", "lost+found", "manifests", "run"),
    *("konnectivity.conf", "kubelet-config.yaml", "worker-profile.yaml"),
)
"""The other names that k0s uses there. Source: pkg/config/cfgvars.go."""

OWN_DISKS = ("containerd", "db", "etcd", "kubelet", "kubelet/pods", "pki")
"""Only k0s writes to these, so a disk that is mounted there may be emptied."""

_IPTABLES = f"{HOME.state}/iptables"
"""A copy of k0s' iptables, for a host without its own. It exists until the chains are deleted."""

_log = logging.getLogger(__name__)


async def tear_down(disk: Disk, program: str | None, data_directory: str) -> None:
    """Remove what a stopped k0s has left. Raises EngineError; if a mount stays, after deleting the keys."""
    data = disk.path(data_directory)
    iptables = disk.path(_IPTABLES)
    # kube-proxy would write its chains again until the reset stops it, and the reset deletes k0s' iptables too.
    await asyncio.to_thread(_copy_iptables, data, iptables)
    own_disks = [data / name for name in OWN_DISKS]
    try:
        await _prepare_reset(disk, data, own_disks)
    except EngineError:
        await delete_data(_matches(data, KEYS), own_disks=own_disks)
        raise
    # The reset would unmount a disk, or delete a link to the data directory, and leave the keys there.
    if data.is_symlink() or mounts_below(data):
        await delete_data(_matches(data, KEYS), own_disks=own_disks)
    await _reset(program, data)
    if disk.root == Path("/") and iptables.exists():
        try:
            await asyncio.to_thread(delete_chains, CHAINS, [iptables])
        except OperationError as error:
            _log.warning("cannot delete the firewall rules of Kubernetes: %s. Reboot to clear them", error)
    await asyncio.to_thread(delete_tree, iptables, ignore_errors=True)


async def _prepare_reset(disk: Disk, data: Path, own_disks: list[Path]) -> None:
    """Unmount the pods' volumes. Raise EngineError if `k0s reset` could still delete files of somebody else."""
    run = disk.path("/run/k0s")
    await unmount_volumes(data / "kubelet")
    await unmount_below(run / "containerd")
    await unmount_below(data / "containerd/tmpmounts")
    await require_no_mounts([data, run], own_disks=own_disks)
    if data != disk.path(DATA_DIRECTORY):
        others = set(_matches(data, ["*"])).difference(_matches(data, (*KEYS, *OTHER_DATA)))
        if others:
            raise EngineError(
                f"`k0s reset` would delete {min(others)}, which is not a known file of k0s. Move it out of {data}."
            )


def _matches(data: Path, patterns: Iterable[str]) -> list[Path]:
    return [path for pattern in patterns for path in data.glob(pattern)]


def _copy_iptables(data: Path, target: Path) -> None:
    if not (data / "bin/kubelet").exists():  # k0s has run no pods here, so any chains are another program's
        return
    try:
        target.mkdir(parents=True, exist_ok=True)
        for program in data.glob("bin/*tables*"):
            (target / program.name).unlink(missing_ok=True)
            shutil.copy(program, target, follow_symlinks=False)
    except OSError as error:  # a full disk must not prevent the removal
        _log.warning("cannot copy k0s' iptables: %s. Reboot to clear the firewall rules of Kubernetes", error)


async def _reset(program: str | None, data: Path) -> None:
    """Run `k0s reset`. That command also tries to uninstall k0s' own system service, which may not exist."""
    if not await asyncio.to_thread(_has_files, data):
        return
    if program is None:
        raise EngineError(
            f"the k0s binary is missing, and is needed to clean up {data}. Put k0s back into /usr/local/bin; or "
            "delete that directory after a reboot, when nothing is mounted in it."
        )
    try:
        await reset(program, str(data))
    except EngineError as error:
        if await asyncio.to_thread(_has_files, data):
            raise
        _log.warning("k0s has removed its data, but reported an error: %s", error)


def _has_files(data: Path) -> bool:
    """A reset only empties the data directory if it is a disk of its own."""
    return any(data.glob("*"))
