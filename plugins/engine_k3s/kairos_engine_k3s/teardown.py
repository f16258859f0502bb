"""Removes k3s' containers, mounts, cgroups, interfaces, firewall chains and data from this machine.

Source: k3s-killall.sh and k3s-uninstall.sh, which k3s' install.sh writes.

Kept: /etc/rancher/node, the password under which the cluster knows this node's name; the binary (unless we
installed it), the user's archives of images, and whatever is outside of k3s' own directories.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from kairos_engine_k3s.launch import DATA_DIRECTORY, IMPORT_CACHE, IMPORTS
from kairos_engine_k3s.pod_cgroups import remove_pod_cgroups
from kairos_engine_k3s.server_directory import OWN
from kairos_sdk.engine.foreign import find_neighbor
from kairos_sdk.engine.teardown import delete_data, unmount_below, unmount_volumes
from kairos_sdk.errors import OperationError
from kairos_sdk.firewall.iptables_programs import delete_chains
from kairos_sdk.host.data_directory import old_data_behind
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.trees import remove_if_empty
from kairos_sdk.service.supervisor import run_program

DIRECTORIES = ("run/k3s", "run/flannel", "var/lib/kubelet")
CNI_FILES = ("flannel", "networks/cbr0", "networks/k8s-pod-network", "results/cbr0-*", "results/cni-loopback-*")
"""The pod network's files in /var/lib/cni, which Podman and nerdctl use too."""
DATA = (
    *("agent", "server.until-*", "server.moving", "server.previous", "server.previous.until-*", "server.before-etcd"),
    "server",
)
"""The subdirectories of k3s' data directory that are deleted, including the copies of `server` that Kairos has made.

`storage`, with the pods' local volumes, is kept."""
OWN_ARCHIVES = ("kairos-*", "*-kairos.txt", ".*.new")
"""Kairos' copies among the archives of images, and the incomplete ones. The user's may be the site's only copies."""
OWN_DISKS = (
    *("agent", "agent/containerd", "agent/containerd/io.containerd.*", "agent/kubelet"),
    *("server", *(f"server*/{name}" for name in OWN)),  # up to 0.8.0, a restore took the mounts along
)
"""Only k3s writes to these, so a disk that is mounted there is emptied. Snapshots or images may be on a NAS."""
UNPACKED = ("[0-9a-f]" * 64 + "*", ".lock", "cni", "current", "previous")
"""The entries that k3s puts into the subdirectory `data`. Source: `extract` in cmd/k3s/main.go."""
INTERFACES = ("cni0", "flannel.1", "flannel-v6.1", "flannel-wg", "flannel-wg-v6", "kube-ipvs0")
CHAINS = ("KUBE-", "CNI-", "FLANNEL-")
"""The prefixes of the iptables chains that are deleted. They would keep sending host ports to the killed pods."""

_log = logging.getLogger(__name__)


async def tear_down(root: Path, data_directory: str) -> None:
    """Kill the containers that k3s left running, unmount and delete its directories.

    Raises EngineError if something stays, such as a mount. The cluster's keys are deleted even then.
    """
    data = root / data_directory.lstrip("/")
    with contextlib.suppress(OSError):  # on a disk that is kept, it would stop the next k3s from importing the images
        (data / IMPORT_CACHE).unlink()
    default = root / DATA_DIRECTORY.lstrip("/")
    # k3s runs the programs in the default directory if they are there, as after any `kubectl` (cmd/k3s/main.go).
    places = (data, default) if (data / "agent").exists() or _has_only_programs(default) else (data,)
    programs = [each / "data" for each in dict.fromkeys(places) if has_unpacked(each)]
    try:
        if programs:
            await _remove_pods(root, data, programs)
    finally:
        await delete_data(_kubernetes_data(data), own_disks=_matches(data, OWN_DISKS))
    await delete_data(_matches(data / IMPORTS, OWN_ARCHIVES))
    remove_if_empty(data / IMPORTS)
    remove_if_empty(data / "agent")
    # The binaries go last: they tell the next attempt that the kubelet's directory is that of k3s.
    await _delete_programs(data, is_only_of_k3s=data_directory == DATA_DIRECTORY)
    if data != default and _has_only_programs(default):
        await _delete_programs(default, is_only_of_k3s=False)


async def _delete_programs(data: Path, *, is_only_of_k3s: bool) -> None:
    for unpacked in _without_links([data / "data"]):
        if is_only_of_k3s:
            await delete_data([unpacked], own_disks=[unpacked])
        else:  # with `--data-dir /srv`, the user may have files in /srv/data too
            await delete_data(_matches(unpacked, UNPACKED))
            remove_if_empty(unpacked)
    remove_if_empty(data)


def _has_only_programs(data: Path) -> bool:
    """Return True for a data directory into which k3s has unpacked itself, but with which it never ran a node."""
    return [each.name for each in data.glob("*")] == ["data"]


def has_unpacked(data: Path) -> bool:
    """Return True if k3s has unpacked its binaries on this machine. Otherwise containerd and the kubelet never ran.

    Without this check, directories of another kubelet on the machine would be deleted.
    """
    return (data / "data").is_dir()


def _kubernetes_data(data: Path) -> Iterator[Path]:
    """Yield what DATA names, without the directory of the archives."""
    for directory in _without_links(_matches(data, DATA)):
        if directory == data / "agent":
            yield from sorted(set(directory.glob("*")) - {data / IMPORTS})
        elif directory == data / "server" and (links := [name for name in OWN if (directory / name).is_symlink()]):
            _without_links(directory / name for name in links)  # warns of each
            yield from _all_but(directory, [directory / name for name in links])
        else:
            yield directory


def _all_but(directory: Path, kept: Sequence[Path]) -> Iterator[Path]:
    for entry in sorted(set(directory.iterdir()).difference(kept)):
        if any(each.is_relative_to(entry) for each in kept):
            yield from _all_but(entry, kept)
        else:
            yield entry


async def _remove_pods(root: Path, data: Path, programs: Sequence[Path]) -> None:
    """Remove the pods' containers, mounts, interfaces and chains, and their directories outside k3s' data directory."""
    _kill_containers(programs)
    if neighbor := await asyncio.to_thread(find_neighbor, root, "k3s"):
        _log.warning("the kubelet's files and the pod network stay, because this machine also has %s", neighbor)
        await unmount_volumes(data / "agent/kubelet")
        await unmount_below(data / "agent/containerd/tmpmounts")
        return
    for kubelet in (root / "var/lib/kubelet", data / "agent/kubelet"):
        await unmount_volumes(kubelet)
    await unmount_below(root / "run/k3s")
    await unmount_below(root / "run/netns", prefix="cni-")
    await unmount_below(data / "agent/containerd/tmpmounts")
    if root == Path("/"):
        for interface in INTERFACES:
            await run_program("ip", "link", "delete", interface, accept=(0, 1, 2))  # 1: no such interface
        try:
            await asyncio.to_thread(delete_chains, CHAINS, [each / "current/bin/aux" for each in programs])
        except OperationError as error:  # the cluster's keys must still be deleted
            _log.warning("cannot delete the firewall rules of Kubernetes: %s. Reboot to clear them", error)
    await remove_pod_cgroups(root)
    cni = root / "var/lib/cni"
    directories = _without_links(root / name for name in DIRECTORIES)
    own_disks = [*directories, root / "var/lib/kubelet/pods"]
    await delete_data([*directories, *_matches(cni, CNI_FILES)], own_disks=own_disks)
    for directory in (cni / "networks", cni / "results", cni):
        remove_if_empty(directory)


def _kill_containers(programs: Sequence[Path]) -> None:
    """Kill k3s' container shims and their descendants. Parents die first, so that they cannot restart children."""
    doomed = [pid for pid in _processes() if _is_shim(pid, programs)]
    families = {pid: _parent(pid) for pid in _processes()}
    while children := {pid for pid, parent in families.items() if parent in doomed}.difference(doomed):
        doomed += children
    for pid in doomed:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _processes() -> list[int]:
    return [int(entry) for entry in os.listdir("/proc") if entry.isdecimal()]


def _is_shim(pid: int, programs: Sequence[Path]) -> bool:
    """Links are resolved, because a shim starts itself again by its real path."""
    program = Path(read_or_empty(Path(f"/proc/{pid}/cmdline")).partition("\0")[0])
    if not (program.is_absolute() and program.name.startswith("containerd-shim")):
        return False
    return any(program.parent.resolve().is_relative_to(each.resolve()) for each in programs)


def _parent(pid: int) -> int:
    fields = read_or_empty(Path(f"/proc/{pid}/stat")).rpartition(")")[2].split()
    return int(fields[1]) if fields else 0


def _matches(directory: Path, patterns: Iterable[str]) -> list[Path]:
    return [path for pattern in patterns for path in directory.glob(pattern)]


def _without_links(directories: Iterable[Path]) -> list[Path]:
    """Leave out the links with which the user has moved a directory to another disk."""
    found = []
    for directory in directories:
        if directory.is_symlink() and not old_data_behind(directory):
            _log.warning("%s is a link, so the files in %s are not deleted", directory, directory.readlink())
        else:
            found.append(directory)
    return found
