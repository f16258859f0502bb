"""Removes k3s' containers, mounts, interfaces, firewall chains and data from this machine.

Source: k3s-killall.sh and k3s-uninstall.sh, which k3s' install.sh writes.

Kept: /etc/rancher/node, the password under which the cluster knows this node's name; the binary (unless we
installed it), and whatever is outside of k3s' own directories.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from pathlib import Path

from kairos_core import EngineError
from kairos_sdk.errors import OperationError
from kairos_sdk.firewall.iptables_programs import delete_chains
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.supervisor import run_program

MOUNTS = ("run/k3s", "var/lib/kubelet/pods", "var/lib/kubelet/plugins", "run/netns/cni-")
DIRECTORIES = ("run/k3s", "run/flannel", "var/lib/kubelet", "var/lib/cni")
DATA = ("agent", "data", "server.until-*", "server.previous", "server.previous.until-*", "server.before-etcd", "server")
"""The subdirectories of k3s' data directory that are deleted, including the copies of `server` that Kairos has made.

`storage`, with the pods' local volumes, is kept."""
INTERFACES = ("cni0", "flannel.1", "flannel-v6.1", "flannel-wg", "flannel-wg-v6", "kube-ipvs0")
CHAINS = ("KUBE-", "CNI-", "FLANNEL-")
"""The prefixes of the iptables chains that are deleted. They would keep sending host ports to the killed pods."""

_log = logging.getLogger(__name__)


async def tear_down(root: Path, data_directory: str) -> None:
    """Kill the containers that k3s left running, unmount and delete its directories. Raises EngineError."""
    data = root / data_directory.lstrip("/")
    if has_unpacked(data):
        await _remove_pods(root, data)
    for directory in [path for pattern in DATA for path in data.glob(pattern)]:
        await asyncio.to_thread(_delete, directory)
    remove_if_empty(data)


def has_unpacked(data: Path) -> bool:
    """Return True if k3s has unpacked its binaries on this machine. Otherwise containerd and the kubelet never ran.

    Without this check, directories of another kubelet on the machine would be deleted.
    """
    return (data / "data").is_dir()


async def _remove_pods(root: Path, data: Path) -> None:
    """Remove the pods' containers, mounts, interfaces and chains, and their directories outside k3s' data directory."""
    _kill_containers(data)
    for mount in await asyncio.to_thread(_mounts, root):
        await run_program("umount", "-f", mount, accept=(0, 1, 32))
    if root == Path("/"):
        for interface in INTERFACES:
            await run_program("ip", "link", "delete", interface, accept=(0, 1, 2))  # 1: no such interface
        try:
            await asyncio.to_thread(delete_chains, CHAINS, [data / "data/current/bin/aux"])
        except OperationError as error:  # the cluster's keys must still be deleted
            _log.warning("cannot delete the firewall rules of Kubernetes: %s. Reboot to clear them", error)
    for name in DIRECTORIES:
        await asyncio.to_thread(_delete, root / name)


def _kill_containers(data: Path) -> None:
    """Kill k3s' container shims and their descendants. Parents die first, so that they cannot restart children."""
    doomed = [pid for pid in _processes() if _is_shim(pid, data)]
    families = {pid: _parent(pid) for pid in _processes()}
    while children := {pid for pid, parent in families.items() if parent in doomed}.difference(doomed):
        doomed += children
    for pid in doomed:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _processes() -> list[int]:
    return [int(entry) for entry in os.listdir("/proc") if entry.isdecimal()]


def _is_shim(pid: int, data: Path) -> bool:
    program = read_or_empty(Path(f"/proc/{pid}/cmdline")).partition("\0")[0]
    return program.startswith(f"{data}/data/") and Path(program).name.startswith("containerd-shim")


def _parent(pid: int) -> int:
    fields = read_or_empty(Path(f"/proc/{pid}/stat")).rpartition(")")[2].split()
    return int(fields[1]) if fields else 0


def _mounts(root: Path) -> list[str]:
    """Return the mount points of k3s, the deepest first."""
    starts = tuple(str(root / name) for name in MOUNTS)
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    return sorted((point for point in points if point.startswith(starts)), reverse=True)


def _delete(directory: Path) -> None:
    """Delete a directory. A mount point inside it, such as a separate disk, is emptied but kept."""
    from kairos_sdk.host.trees import delete_tree  # noqa: PLC0415 - an idle agent never needs it

    if not directory.is_dir() or directory.is_symlink():
        return
    for entry in list(directory.iterdir()):
        try:
            if entry.is_dir() and not entry.is_symlink() and _holds_mounts(entry):
                _delete(entry)
            else:
                delete_tree(entry)  # a pod may have nested directories to any depth
        except OSError as error:
            raise EngineError(f"cannot delete {entry}: {error.strerror}. Is something still using it?") from None
    if not directory.is_mount():
        remove_if_empty(directory)  # not empty if it contains a mount point


def remove_if_empty(directory: Path) -> None:
    with contextlib.suppress(OSError):
        directory.rmdir()


def _holds_mounts(directory: Path) -> bool:
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    return any(point == str(directory) or point.startswith(f"{directory}/") for point in points)
