"""Runs `kubeadm reset` so that it deletes no file of a volume, and none of the user's static pods.

The reset empties the directories of the kubelet, the static pods and the keys. It unmounts only in the first of them.
If a volume is busy, newer releases fail and leave the keys, and older ones delete the volume's files.
Source: cleanupnode.go and unmount_linux.go in cmd/kubeadm/app/cmd/phases/reset of kubernetes/kubernetes.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Collection
from pathlib import Path

from kairos_core.system.files import sync_to_disk
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.programs import run_kubeadm
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.engine.teardown import delete_data, require_no_mounts, unmount_volumes
from kairos_sdk.host.files import replacing
from kairos_sdk.service.installed_files import Disk

_OWN_PODS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kairos-etcd-restore")
_USERS_PODS = f"{paths.HOME.state}/kept-static-pods"


async def reset_node(disk: Disk) -> None:
    """Remove the containers, and the files of kubeadm and of the stopped kubelet. Raises EngineError."""
    kubelet = disk.path(paths.KUBELET)
    pods = disk.path(paths.STATIC_PODS)
    kept = disk.path(_USERS_PODS)
    await unmount_volumes(kubelet)
    await require_no_mounts([kubelet, pods, disk.path(paths.PKI)], own_disks=[kubelet / "pods"])
    ours = [*(pods / f"{name}.yaml" for name in _OWN_PODS), *map(disk.path, disk.state().files)]
    await asyncio.to_thread(_copy_missing, pods, kept, ours)
    try:
        # Without a kubeconfig, kubeadm does not wait for an API server that may be gone.
        await run_kubeadm(disk, "reset", "phase", "cleanup-node")
    finally:
        await asyncio.to_thread(_copy_missing, kept, pods)
        await delete_data([kept])


def _copy_missing(source: Path, target: Path, skipped: Collection[Path] = ()) -> None:
    with datastore_errors(f"keep the files in {paths.STATIC_PODS}"):
        for path in source.rglob("*"):
            copy = target / path.relative_to(source)
            if path in skipped or os.path.lexists(copy):
                continue
            copy.parent.mkdir(0o700, parents=True, exist_ok=True)
            if path.is_symlink():
                copy.symlink_to(path.readlink())
                sync_to_disk(copy.parent)
            elif path.is_file():
                with replacing(copy) as draft:
                    shutil.copy2(path, draft)
