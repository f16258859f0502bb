"""The datastore of a kubeadm cluster: snapshots of etcd with the cluster's keys, and restores."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from kairos_core import Datastore, EngineError, ExternalDatastoreError, NodePlan, Snapshot
from kairos_core.yaml.parsers import load_yaml_documents
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.bootstrap import Bootstrap, kubeadm_version
from kairos_engine_kubeadm.control_plane import stop_control_plane
from kairos_engine_kubeadm.etcd_restore import COPIES, EtcdRestore
from kairos_engine_kubeadm.kubelet import data_mounts
from kairos_engine_kubeadm.membership import Membership
from kairos_engine_kubeadm.programs import PROGRAMS, require
from kairos_engine_kubeadm.reconciler import Reconciler
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_engine_kubeadm.upgrade import api_server_version
from kairos_sdk.datastore.compatibility import check_restorable
from kairos_sdk.datastore.files import SnapshotFiles, check_restore_space
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.engine.foreign import Intent, refuse_foreign
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.engine.restore_check import RestoreCheck
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

KEYS = (
    "sa.key",
    "sa.pub",
    *(f"{name}.{part}" for name in ("ca", "front-proxy-ca", "etcd/ca") for part in ("crt", "key")),
)
"""The files in /etc/kubernetes/pki that all masters share. kubeadm issues the other certificates from them."""

_TOKEN = "token.json"  # noqa: S105 - a file name


class KubeadmDatastore(Datastore):
    """Snapshots and restores kubeadm's etcd. The callback `stop_work` pauses engine tasks until the next `apply`."""

    def __init__(
        self,
        disk: Disk,
        settings: KubeadmSettings,
        supervisor: Supervisor,
        stop_work: Callable[[], Awaitable[None]],
        *,
        reserve: MemoryReserve | None = None,
    ) -> None:
        self._disk = disk
        self._settings = settings
        self._supervisor = supervisor
        self._stop_work = stop_work
        self._reserve = reserve
        self._bootstrap = Bootstrap(disk, settings)
        self._restored = RestoreCheck(disk, paths.HOME)
        self._member = f"{settings.etcd_directory}/member"

    async def snapshot(self, directory: Path) -> Snapshot:
        record = self._master()
        async with SnapshotFiles.create(directory, "etcd") as files:
            await files.add_running_etcd(*map(self._disk.path, paths.ETCD_CLIENT))
            return await self._finish(files, record)

    async def final_snapshot(self, directory: Path) -> Snapshot:
        record = self._master()
        await self.stop_api()
        async with SnapshotFiles.create(directory, "etcd") as files:
            await files.add_database(self._disk.path(f"{self._member}/snap/db"))
            return await self._finish(files, record)

    async def stop_api(self) -> None:
        record = self._bootstrap.record()
        if record is not None and record.is_master:
            await self._stop_work()
            await stop_control_plane(self._disk, self._supervisor)

    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        await asyncio.to_thread(refuse_foreign, self._disk.root, Intent("kubeadm"))
        await asyncio.to_thread(data_mounts(self._disk, self._settings).require)
        if plan.datastore is not None:
            raise ExternalDatastoreError
        if plan.attachment.node_ip is None or ":" in plan.attachment.node_ip:
            raise EngineError("this machine has no IPv4 address, which the kubeadm engine needs. Turn on the VPN.")
        check_restorable(snapshot, "kubeadm", None)
        check_restore_space(self._disk.path(self._settings.etcd_directory), COPIES * size)
        programs = {name: require(name, self._disk.root) for name in PROGRAMS}
        check_restorable(snapshot, "kubeadm", await kubeadm_version(programs["kubeadm"]))  # it chooses the images
        self._bootstrap.check_is_ours()

    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        await self.check(snapshot, plan)
        files = await SnapshotFiles.verified(directory, snapshot)
        etcd = EtcdRestore(self._disk, self._settings, plan)
        try:
            with datastore_errors("restore this backup"):
                files.require((*KEYS, _TOKEN))
                saved = json.loads(files.read(_TOKEN))
                secrets = JoinSecrets.parse(saved["token"])
                # The snapshot's master has already deleted the workers' older tokens.
                current = replace(plan, revocations=max(plan.revocations, saved["revocations"]))
                await etcd.stage(files)
                await self.stop_api()
                await self._stop_work()
                work = Reconciler(current, secrets, self._settings, self._disk, self._supervisor, reserve=self._reserve)
                await work.reset_for_restore()
                await finish_in_thread(files.export_keys, self._disk.path(paths.PKI), KEYS)
                await self._bootstrap.init_with_data(current, secrets, etcd.run)
                await finish_in_thread(self._restored.expect, snapshot.cluster_uid, files.exported_revision)
        finally:
            await etcd.clean()
        return replace(
            plan, cluster_token=secrets.master_token(), worker_token=secrets.worker_token(current.revocations)
        )

    async def check_restored(self) -> str:
        return await self._restored.mismatch(paths.ADMIN_KUBECONFIG)

    async def prepare_growth(self, plan: NodePlan) -> None:
        """Upload the cluster's keys, which a single master does not keep in the cluster, before another one joins."""
        record = self._master()
        await self._bootstrap.upload_certificates(plan, JoinSecrets.of_master(record.secret, record.ca_hash))

    def _master(self) -> Membership:
        record = self._bootstrap.record()
        if record is None or not (record.is_master and record.is_complete):
            raise EngineError("only a master has the cluster's data, and this machine is not one.")
        return record

    async def _finish(self, files: SnapshotFiles, record: Membership) -> Snapshot:
        files.add_keys(self._disk.path(paths.PKI), KEYS)
        token = JoinSecrets.of_master(record.secret, record.ca_hash).master_token().get_secret_value()
        files.write(_TOKEN, json.dumps({"token": token, "revocations": record.revocations}).encode())
        # The API server wrote the data, and a package manager may have replaced kubeadm since its upgrade.
        version = api_server_version(self._disk) or await kubeadm_version(require("kubeadm", self._disk.root))
        return await files.finish("kubeadm", version, self._node_name())

    def _node_name(self) -> str:
        for document in load_yaml_documents(self._disk.read(paths.KUBEADM_CONFIG) or ""):
            if isinstance(document, dict) and "nodeRegistration" in document:
                return str(document["nodeRegistration"]["name"])
        raise ValueError(f"{paths.KUBEADM_CONFIG} is missing or names no node")
