"""Starts a k3s server without a kubelet on a backup, in a sandbox."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path

from kairos_core import EngineError, NodePlan, SecretStr, Snapshot
from kairos_core.interfaces.backup_test import BackupTest, Sandbox
from kairos_engine_k3s.binary import MISSING, find_program
from kairos_engine_k3s.cluster_settings import K3sClusterSettings
from kairos_engine_k3s.launch import AGENT_TOKEN, DATA_DIRECTORY, HOME, KUBECONFIG
from kairos_engine_k3s.server_directory import ETCD, SQLITE
from kairos_engine_k3s.settings import ServerSettings
from kairos_engine_k3s.snapshots import OPTIONAL, REQUIRED
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.installed_files import Disk

_SNAPSHOT = "/var/snapshot.db"
_FLAGS = (
    "--disable-agent",
    "--disable-scheduler",
    "--disable-controller-manager",
    "--log=",
    "--node-name=kairos-backup-test",
    "--kube-apiserver-arg=watch-cache=false",
)
"""The scheduler, the controllers and the cache would each hold the cluster's objects in memory."""

_LEFT_OUT = ("--etcd-s3", "--kube-apiserver-arg=audit-log-path=")


class K3sBackupTest(BackupTest):
    """Restores a backup as `K3sDatastore` does, with the backup's settings and none of this machine's."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def start(
        self, sandbox: Sandbox, backup: tuple[Path, Snapshot], plan: NodePlan, settings: Mapping[str, SecretStr]
    ) -> str:
        if (found := find_program(self._disk.root)) is None:
            raise EngineError(MISSING)
        files = await SnapshotFiles.verified(*backup)
        if files.kind == "external":
            raise EngineError("the backup has no objects, and a test must not connect to the external database.")
        program = Path(found)
        files.require(REQUIRED)
        data = self._disk.state().data_directory or DATA_DIRECTORY
        server = sandbox.path(data) / "server"
        keys = await finish_in_thread(files.export_keys, server, (*REQUIRED, *OPTIONAL))
        _backdate(keys)
        command = ("k3s", "server", f"--data-dir={data}", *_flags(sandbox, settings))
        tokens = {"K3S_TOKEN": files.read("token"), AGENT_TOKEN: files.read("agent-token")}
        environment = {name: token.decode().strip() for name, token in tokens.items() if token}
        if files.kind == "sqlite":
            await files.export_data(server / SQLITE)
        else:
            await files.export_data(sandbox.path(_SNAPSHOT))
            command += ("--cluster-init",)
            try:
                reset = ("--cluster-reset", f"--cluster-reset-restore-path={_SNAPSHOT}")
                await sandbox.run(program, (*command, *reset), environment)
            except EngineError:
                if not (server / ETCD).exists():  # some releases report a successful reset as a failure
                    raise
            sandbox.path(_SNAPSHOT).unlink()
            _backdate([*keys, server / "cred/passwd"])  # the reset has written the current worker token there
        await sandbox.start(program, command, environment)
        return KUBECONFIG


def _backdate(paths: Iterable[Path]) -> None:
    """Make k3s prefer the datastore's copies of these files. It exits if a file differs from its copy and is newer."""
    for path in filter(Path.exists, paths):
        os.utime(path, (0, 0))


def _flags(sandbox: Sandbox, settings: Mapping[str, SecretStr]) -> list[str]:
    cluster = K3sClusterSettings(Disk(HOME), ServerSettings)
    cluster.inherit(settings)
    flags = [text for text in map(str, cluster.missing(())) if not text.startswith(_LEFT_OUT)]
    ranges = ",".join(text for text in flags if text.startswith("--cluster-cidr=")).split(",")
    addresses = dict.fromkeys(sandbox.addresses[":" in each] for each in ranges)  # of the same families, as k3s demands
    return [*flags, *_FLAGS, f"--node-ip={','.join(addresses)}"]
