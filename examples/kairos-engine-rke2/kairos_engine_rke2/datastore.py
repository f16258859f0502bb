"""Takes and restores snapshots of RKE2's etcd."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from kairos_core import Datastore, EngineError, NodePlan, SecretStr, Snapshot
from kairos_engine_rke2.launch import password_of
from kairos_engine_rke2.paths import DATA, DATABASE, HOME, NODE_NAME, PROGRAM, SERVICE
from kairos_engine_rke2.upgrader import Rke2Upgrader
from kairos_sdk.datastore.compatibility import check_restorable
from kairos_sdk.datastore.files import SnapshotFiles, check_restore_space
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.definition import Service
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor, run_program

ETCD_TIMEOUT = 900.0
"""Seconds for saving or restoring a snapshot. A large database on an SD card needs minutes."""


class Rke2Datastore(Datastore):
    """RKE2 always uses etcd, so one master can grow without a conversion."""

    def __init__(self, disk: Disk, supervisor: Supervisor, service: Callable[[NodePlan], Service]) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._service = service
        self._upgrader = Rke2Upgrader(disk, HOME)

    async def snapshot(self, directory: Path) -> Snapshot:
        async with SnapshotFiles.create(directory, "etcd") as files:
            await run_program(
                PROGRAM, "etcd-snapshot", "save", f"--dir={directory}", "--name=new", timeout=ETCD_TIMEOUT
            )
            files.add_etcd_snapshot(_saved_snapshot(directory))
            return await self._finish(files)

    async def final_snapshot(self, directory: Path) -> Snapshot:
        await self.stop_api()
        async with SnapshotFiles.create(directory, "etcd") as files:
            await files.add_database(Path(DATABASE, "etcd/member/snap/db"))
            return await self._finish(files)

    async def _finish(self, files: SnapshotFiles) -> Snapshot:
        files.add_keys(Path(DATA, "server"), ["token"], ["agent-token"])
        name = self._disk.read(NODE_NAME) or ""
        return await files.finish("rke2", await self._upgrader.installed() or "", name)

    async def stop_api(self) -> None:
        if self._disk.state().kubeconfig:
            await self._supervisor.stop(SERVICE)

    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        check_restorable(snapshot, "rke2", await self._upgrader.installed())
        check_restore_space(Path(DATA), 2 * size)

    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        await self.check(snapshot, plan)
        files = await SnapshotFiles.verified(directory, snapshot)
        with datastore_errors("restore the snapshot"):
            token = password_of(files.read("token").decode())
            worker = password_of((files.read("agent-token") or files.read("token")).decode())
            plan = replace(plan, cluster_token=token, worker_token=worker)
            await self._supervisor.stop(SERVICE)
            for part in ("server", "agent"):
                await finish_in_thread(self._disk.retire, f"{DATA}/{part}")
            await self._reset_cluster(files, plan, token)
        return plan

    async def _reset_cluster(self, files: SnapshotFiles, plan: NodePlan, token: SecretStr) -> None:
        data = f"{HOME.state}/restore.db"
        flags = ("--cluster-reset", f"--cluster-reset-restore-path={data}")
        variables = {"RKE2_TOKEN": token.get_secret_value()}  # a restore does not accept --token-file
        self._disk.remove(data)  # of a restore that a power cut has interrupted
        try:
            await files.export_data(Path(data))
            await run_program(
                PROGRAM, *self._service(plan).arguments, *flags, timeout=ETCD_TIMEOUT, variables=variables
            )
        finally:
            self._disk.remove(data)

    async def check_growth(self) -> None:
        """Accept more masters at any time."""

    async def prepare_growth(self, plan: NodePlan) -> None:
        """Do nothing: the data is already in etcd."""


def _saved_snapshot(directory: Path) -> Path:
    """Find the new snapshot. RKE2 appends the node's name and the time to its name."""
    saved = next(directory.glob("new-*"), None)
    if saved is None:
        raise EngineError(f"{PROGRAM} has saved no snapshot in {directory}. See: kairos engine logs")
    return saved
