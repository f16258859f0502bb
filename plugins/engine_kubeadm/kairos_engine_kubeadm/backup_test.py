"""Starts etcd and the API server on a backup, in a sandbox. The programs come from this master's running containers."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_core import API_PORT, NodePlan, SecretStr, Snapshot
from kairos_core.interfaces.backup_test import BackupTest, Sandbox
from kairos_core.yaml.parsers import load_yaml
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.cluster_settings import KubeadmClusterSettings
from kairos_engine_kubeadm.configuration import init_config
from kairos_engine_kubeadm.control_plane import running_program
from kairos_engine_kubeadm.datastore import KEYS
from kairos_engine_kubeadm.programs import require
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_engine_kubeadm.upgrade import api_server_version
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.service.installed_files import Disk

_CONFIG = "/run/kubeadm.yaml"
_SNAPSHOT = "/var/snapshot.db"
_DATA = "/var/etcd"
_PHASES = (("certs", "all"), ("kubeconfig", "super-admin"), ("etcd", "local"), ("control-plane", "apiserver"))
_API_FLAGS = ("--bind-address=127.0.0.1", f"--secure-port={API_PORT}", "--watch-cache=false")
"""The cache would hold all objects in memory."""


class KubeadmBackupTest(BackupTest):
    """Lets kubeadm write the certificates and command lines, as in a restore. `kubeadm.patches` are not applied."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def start(
        self, sandbox: Sandbox, backup: tuple[Path, Snapshot], plan: NodePlan, settings: Mapping[str, SecretStr]
    ) -> str:
        etcd, server = [await asyncio.to_thread(running_program, self._disk, n) for n in ("etcd", "kube-apiserver")]
        files = await SnapshotFiles.verified(*backup)
        cluster = KubeadmClusterSettings(KubeadmSettings)
        files.require((*KEYS, "token.json"))
        cluster.inherit(settings)
        theirs = cluster.of_master()
        address = sandbox.addresses[0]
        plan = replace(plan, attachment=replace(plan.attachment, node_ip=address))
        secrets = JoinSecrets.parse(json.loads(files.read("token.json"))["token"])
        sandbox.path(_CONFIG).write_text(init_config(plan, theirs, secrets, api_server_version(self._disk)))
        for name in (self._disk.state().data_directory or theirs.etcd_directory, theirs.etcd_directory):
            sandbox.path(name).mkdir(parents=True, exist_ok=True)
        await finish_in_thread(_mount_volumes, sandbox, theirs)
        await finish_in_thread(files.export_keys, sandbox.path(paths.PKI), KEYS)
        await files.export_data(sandbox.path(_SNAPSHOT))
        kubeadm = Path(require("kubeadm", self._disk.root))
        for phase in _PHASES:
            await sandbox.run(kubeadm, ("kubeadm", "init", "phase", *phase, f"--config={_CONFIG}"))

        tool = etcd.with_name("etcdutl" if etcd.with_name("etcdutl").exists() else "etcdctl")
        name = plan.node_name
        peer = f"https://{address}:2380"
        member = (f"--name={name}", f"--initial-cluster={name}={peer}", f"--initial-advertise-peer-urls={peer}")
        await sandbox.run(tool, (tool.name, "snapshot", "restore", _SNAPSHOT, *member, f"--data-dir={_DATA}"))
        sandbox.path(_SNAPSHOT).unlink()
        command, environment = _container(sandbox, "etcd")
        await sandbox.start(etcd, (*command, f"--data-dir={_DATA}"), environment)
        command, environment = _container(sandbox, "kube-apiserver")
        audit = ["--audit-log-path=/var/log/audit.log" for each in command if each.startswith("--audit-log-path=")]
        await sandbox.start(server, (*command, *_API_FLAGS, *audit), environment)
        return "/etc/kubernetes/super-admin.conf"


def _mount_volumes(sandbox: Sandbox, settings: KubeadmSettings) -> None:
    """Copy the files of the API server's volumes to the paths at which its container has them."""
    for volume in settings.cluster.get("apiServer", {}).get("extraVolumes", ()):
        if volume["hostPath"] != volume["mountPath"] and (source := sandbox.path(volume["hostPath"])).exists():
            target = sandbox.path(volume["mountPath"])
            target.parent.mkdir(parents=True, exist_ok=True)
            if source.is_dir():
                shutil.copytree(source, target, dirs_exist_ok=True)
            else:
                shutil.copy(source, target)


def _container(sandbox: Sandbox, name: str) -> tuple[list[str], dict[str, str]]:
    """Return the command line and the environment of a static pod."""
    pod: Any = load_yaml(sandbox.path(f"{paths.STATIC_PODS}/{name}.yaml").read_text())
    container = pod["spec"]["containers"][0]
    return container["command"], {each["name"]: each.get("value", "") for each in container.get("env", ())}
