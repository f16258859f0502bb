"""Turns a snapshot into etcd's data directory. Only etcd's image has the tool, so the kubelet runs it as a static pod.

Source: etcd.io, op-guide/recovery.
"""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from secrets import token_hex
from typing import Any

from kairos_core import EngineError, NodePlan
from kairos_core.model import READY_TIMEOUT
from kairos_core.system.files import sync_to_disk
from kairos_core.version import version_numbers
from kairos_core.yaml.parsers import load_yaml
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.programs import run_kubeadm
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.engine.manifests import format_manifest
from kairos_sdk.host.data_directory import move_content
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

TIMEOUT = READY_TIMEOUT
"""Seconds for the kubelet to start the pod, and for the pod to write the data."""

COPIES = 2
"""Copies of the data that are on etcd's disk at the same time during a restore."""

MANIFEST = f"{paths.STATIC_PODS}/kairos-etcd-restore.yaml"
_ETCD_MANIFEST = f"{paths.STATIC_PODS}/etcd.yaml"
_ETCDUTL_SINCE = (3, 6)  # etcdctl can restore until then, and older images may lack etcdutl


def restore_tool(image: str, snapshot_version: tuple[int, ...]) -> str:
    """Return the program that restores in an image of etcd. Without a version in its tag, the snapshot's decides."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    return "etcdutl" if (version_numbers(tag) or snapshot_version) >= _ETCDUTL_SINCE else "etcdctl"


class EtcdRestore:
    """One restore of etcd's data on this machine. Its methods raise EngineError, OSError and ValueError."""

    def __init__(self, disk: Disk, settings: KubeadmSettings, plan: NodePlan) -> None:
        self._disk = disk
        self._settings = settings
        self._plan = plan
        self._directory = f"{settings.etcd_directory}/kairos-restore"
        self._name = f"etcd-restore-{token_hex(4)}"
        self._snapshot_version: tuple[int, ...] = ()

    async def stage(self, files: SnapshotFiles) -> None:
        """Copy the snapshot to etcd's disk. The existing data is not touched."""
        await self.clean()
        files.check_space(self._disk.path(self._directory), COPIES)
        self._snapshot_version = await files.etcd_version()
        await files.export_data(self._disk.path(f"{self._directory}/snapshot.db"))

    async def run(self) -> None:
        """Create etcd's `member` directory, with this machine as the only member. The kubelet must not run yet."""
        config = f"--config={paths.KUBEADM_CONFIG}"
        await run_kubeadm(self._disk, "init", "phase", "etcd", "local", config)
        etcd: Any = load_yaml(self._disk.read(_ETCD_MANIFEST) or "")
        self._disk.remove(_ETCD_MANIFEST)
        image = etcd["spec"]["containers"][0]["image"]
        tool = restore_tool(image, self._snapshot_version)
        await finish_in_thread(self._disk.write, File(MANIFEST, format_manifest([self._pod(image, tool)])))
        await run_kubeadm(self._disk, "init", "phase", "kubelet-start", config)
        deadline = time.monotonic() + TIMEOUT
        while not self._logs("done"):
            if (failed := self._logs("restore"))[1:]:  # the kubelet has restarted the container
                lines = failed[0].read_text(errors="replace").strip().splitlines() or ["no output"]
                raise EngineError(f"{tool} could not restore the snapshot: {lines[-1][-300:]}")
            if time.monotonic() > deadline:
                raise EngineError(f"the kubelet did not restore etcd within {TIMEOUT:.0f} s. See: kairos engine logs")
            await asyncio.sleep(0.2)
        await finish_in_thread(self._move_into_place)
        await self.clean()

    async def clean(self) -> None:
        """Remove the pod and the temporary files, also those of an interrupted restore."""
        self._disk.remove(MANIFEST)
        await finish_in_thread(delete_tree, self._disk.path(self._directory), ignore_errors=True)

    def _move_into_place(self) -> None:
        member = self._disk.path(f"{self._directory}/data/member")
        target = self._disk.path(self._directory).parent
        sync_to_disk(*member.rglob("*"), member)
        move_content(member, target / "member")

    def _logs(self, container: str) -> list[Path]:
        """Return a container's log files, one for each start. Source: kubernetes.io, cluster-administration/logging."""
        logs = self._disk.path(str(self._settings.kubelet.get("podLogsDir") or "/var/log/pods"))
        return sorted(logs.glob(f"kube-system_{self._name}-*/{container}/*.log"))

    def _pod(self, image: str, tool: str) -> dict[str, Any]:
        """Return the static pod that restores etcd.

        The image has no shell, so a separate container, `done`, signals that the restore succeeded.
        """
        name = self._plan.node_name
        peer = f"https://{self._plan.attachment.node_ip}:2380"
        flags = [f"--name={name}", f"--initial-cluster={name}={peer}", f"--initial-advertise-peer-urls={peer}"]
        # A new token gives a new etcd cluster ID, so the members of the old cluster cannot talk to this one.
        flags += [f"--initial-cluster-token={self._name}", "--data-dir=/restore/data"]
        common = {"image": image, "imagePullPolicy": self._settings.pull_policy}
        restore = {
            "name": "restore",
            "command": [tool, "snapshot", "restore", "/restore/snapshot.db", *flags],
            "volumeMounts": [{"name": "work", "mountPath": "/restore"}],
        }
        spec = {
            "hostNetwork": True,
            "restartPolicy": "OnFailure",
            "priorityClassName": "system-node-critical",
            "initContainers": [common | restore],
            "containers": [common | {"name": "done", "command": ["etcd", "--version"]}],
            "volumes": [{"name": "work", "hostPath": {"path": self._directory}}],
        }
        metadata = {"name": self._name, "namespace": "kube-system"}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
