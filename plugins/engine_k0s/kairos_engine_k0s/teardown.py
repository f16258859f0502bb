"""Removes k0s' containers, data and firewall chains from this machine.

`k0s reset` leaves the chains until a reboot. It deletes the whole data directory and /run/k0s, and enters the mounts
that it overlooks: those with a space in their path, and those behind a link.
It is not given `--kubelet-root-dir`, because it would delete the files of others there too, and leave the kubelet's key
behind a link or on a disk of its own. Kairos deletes the kubelet's files in such a directory.
Source: pkg/cleanup of k0sproject/k0s; docs.k0sproject.io, reset.
"""

from __future__ import annotations

import asyncio
import json
import logging
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from kairos_core import EngineError
from kairos_engine_k0s.binary import reset
from kairos_engine_k0s.launch import DATA_DIRECTORY, HOME, Launch
from kairos_sdk.engine.teardown import delete_data, require_no_mounts, unmount_below, unmount_volumes
from kairos_sdk.errors import OperationError
from kairos_sdk.firewall.iptables_programs import delete_chains
from kairos_sdk.host.mounts import mounts_below
from kairos_sdk.host.trees import delete_tree, remove_if_empty
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

CHAINS = ("KUBE-", "CNI-")
"""The prefixes of the iptables chains that are deleted. They would keep sending this machine's ports to pods."""

KEYS = ("pki", "etcd", "db", "kubelet*.conf", "kubelet/pki*", "*.until-*", "kairos-restore")
"""The parts of the data directory that have the cluster's keys and Secrets."""

OTHER_DATA = (
    *("bin", "containerd", "helmhome", "images", "kubelet", "lost+found", "manifests", "run"),
    *("konnectivity.conf", "kubelet-config.yaml", "worker-profile.yaml"),
)
"""The other names that k0s uses there. Source: pkg/config/cfgvars.go."""

OWN_DISKS = ("containerd", "db", "etcd", "kubelet", "kubelet/pods", "pki")
"""Only k0s writes to these, so a disk that is mounted there may be emptied."""

KUBELET_KEYS = ("pki/kubelet*", "pki.until-*")
"""The parts of the kubelet's directory that have its keys."""

KUBELET_DATA = (
    *("checkpoints", "device-plugins", "image_manager", "plugins", "plugins_registry", "pod-resources", "pods"),
    *("*_manager_state", "*_pods_state"),
)
"""The other names that the kubelet uses there. Source: pkg/kubelet/kubelet_getters.go of kubernetes/kubernetes."""

_KUBELET = f"{HOME.state}/kubelet.json"
"""The kubelet's directories and container runtime, if they are not k0s' own. It stays until a removal succeeds."""

_IPTABLES = f"{HOME.state}/iptables"
"""A copy of k0s' iptables, for a host without its own. It exists until the chains are deleted."""

_log = logging.getLogger(__name__)


def record_kubelet(disk: Disk, launch: Launch) -> None:
    """Record what a removal must know about a kubelet that is about to start. Blocks. Raises EngineError."""
    if not launch.runs_pods:
        return
    directories = sorted({launch.kubelet_directory, launch.pods_directory} - {f"{launch.data_directory}/kubelet"})
    cri_socket = argument_value(launch.arguments, "cri-socket") or ""
    record = json.dumps({"directories": directories, "cri_socket": cri_socket})
    if not directories and not cri_socket:
        disk.remove(_KUBELET)
    elif disk.read(_KUBELET) != record:
        disk.write(File(_KUBELET, record))


def kubelet_directories(disk: Disk) -> list[str]:
    """Return the directories that the kubelet was given instead of its default one. Blocks. Raises EngineError."""
    return list(_recorded(disk).get("directories", ()))


def _recorded(disk: Disk) -> dict[str, Any]:
    return dict(json.loads(disk.read(_KUBELET) or "{}"))


async def tear_down(disk: Disk, program: str | None, data_directory: str) -> None:
    """Remove what a stopped k0s has left. Raises EngineError; if a mount stays, after deleting the keys."""
    data = disk.path(data_directory)
    iptables = disk.path(_IPTABLES)
    # kube-proxy would write its chains again until the reset stops it, and the reset deletes k0s' iptables too.
    await asyncio.to_thread(_copy_iptables, data, iptables)
    kubelets = [disk.path(name) for name in await asyncio.to_thread(kubelet_directories, disk)]
    own_disks = [*(data / name for name in OWN_DISKS), *(each / "pods" for each in kubelets)]
    kubelet_keys = [path for each in kubelets for path in _matches(each, KUBELET_KEYS)]
    try:
        await _prepare_reset(disk, data, kubelets, own_disks)
    except EngineError:
        await delete_data([*_matches(data, KEYS), *kubelet_keys], own_disks=own_disks)
        raise
    # The reset would unmount a disk, or delete a link to the data directory, and leave the keys there.
    if data.is_symlink() or mounts_below(data):
        await delete_data(_matches(data, KEYS), own_disks=own_disks)
    try:
        await _reset(program, data, _recorded(disk).get("cri_socket", ""))
    finally:
        await delete_data(kubelet_keys)
    if disk.root == Path("/") and iptables.exists():
        try:
            await asyncio.to_thread(delete_chains, CHAINS, [iptables])
        except OperationError as error:
            _log.warning("cannot delete the firewall rules of Kubernetes: %s. Reboot to clear them", error)
    await asyncio.to_thread(delete_tree, iptables, ignore_errors=True)
    for kubelet in kubelets:
        await delete_data(_matches(kubelet, KUBELET_DATA), own_disks=own_disks)
        await asyncio.to_thread(remove_if_empty, kubelet / "pki")
    await asyncio.to_thread(disk.remove, _KUBELET)


async def _prepare_reset(disk: Disk, data: Path, kubelets: list[Path], own_disks: list[Path]) -> None:
    """Unmount the pods' volumes. Raise EngineError if `k0s reset` could still delete files of somebody else."""
    run = disk.path("/run/k0s")
    for kubelet in (data / "kubelet", *kubelets):
        await unmount_volumes(kubelet)
    await unmount_below(run / "containerd")
    await unmount_below(data / "containerd/tmpmounts")
    of_kubelets = [path for each in kubelets for path in _matches(each, KUBELET_DATA)]
    await require_no_mounts([data, run, *of_kubelets], own_disks=own_disks)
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


async def _reset(program: str | None, data: Path, cri_socket: str) -> None:
    """Run `k0s reset`. That command also tries to uninstall k0s' own system service, which may not exist."""
    if not await asyncio.to_thread(_has_files, data):
        return
    if program is None:
        raise EngineError(
            f"the k0s binary is missing, and is needed to clean up {data}. Put k0s back into /usr/local/bin; or "
            "delete that directory after a reboot, when nothing is mounted in it."
        )
    try:
        await reset(program, str(data), cri_socket)
    except EngineError as error:
        if await asyncio.to_thread(_has_files, data):
            raise
        _log.warning("k0s has removed its data, but reported an error: %s", error)


def _has_files(data: Path) -> bool:
    """A reset only empties the data directory if it is a disk of its own."""
    return any(data.glob("*"))
