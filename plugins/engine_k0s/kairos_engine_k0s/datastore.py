"""The datastore of a k0s cluster: snapshots of its own etcd with the cluster's keys, and restores.

An external database does not contain those keys, so its snapshot has them and nothing else.

`k0s backup` is not used: it needs a running k0s, and copies all container images. `k0s restore` creates etcd's data
from an archive that is built here. Source: pkg/backup of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import tarfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from kairos_core import Datastore, EngineError, ExternalDatastoreError, NodePlan, Snapshot
from kairos_core.system.files import sync_to_disk
from kairos_engine_k0s.binary import MISSING, find_program, program_version
from kairos_engine_k0s.following import RESTORED, kubeconfig_for
from kairos_engine_k0s.former_cluster import OWN, leave_former_cluster
from kairos_engine_k0s.issuer import REVOCATIONS, TOKENS
from kairos_engine_k0s.launch import ADMIN, CONFIG, CONTROLLER, HOME, KUBELET_CONFIG, Launch
from kairos_engine_k0s.membership import known_authority
from kairos_engine_k0s.tokens import shared_tokens
from kairos_sdk.datastore.compatibility import check_datastore, check_restorable
from kairos_sdk.datastore.files import SnapshotFiles, check_restore_space
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.engine.restore_check import RestoreCheck
from kairos_sdk.host.data_directory import move_content
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor, run_program

TIMEOUT = 900.0
"""Seconds for `k0s restore`. Gigabytes on a memory card take minutes."""

KEYS = ("ca.crt", "ca.key")
OTHER_KEYS = ("sa.key", "sa.pub", "front-proxy-ca.crt", "front-proxy-ca.key", "etcd/ca.crt", "etcd/ca.key")
"""The files in `pki` that all controllers share. k0s issues the other certificates from them."""

_STATE = ("tokens.json", "revocations")
_COPIES = 4  # of the data, on the disk at the same time during a restore
_SERVICE = "k0scontroller"
_STORAGE = "k0s' SQLite"
_log = logging.getLogger(__name__)


class K0sDatastore(Datastore):
    """Snapshots and restores k0s's etcd. The callback `prepare` returns k0s's start settings, and may install k0s."""

    def __init__(
        self, disk: Disk, supervisor: Supervisor, changing: asyncio.Lock, prepare: Callable[[NodePlan], Launch]
    ) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._changing = changing
        self._prepare = prepare
        self._restored = RestoreCheck(disk, HOME)

    async def snapshot(self, directory: Path) -> Snapshot:
        data, name, kind = self._controller()
        async with SnapshotFiles.create(directory, kind) as files:
            if kind == "etcd":
                client = ("etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key")
                await files.add_running_etcd(*(data / "pki" / each for each in client))
            else:
                await files.add_cluster_uid(data / "pki", data / ADMIN)
            return await self._finish(files, data, name)

    async def final_snapshot(self, directory: Path) -> Snapshot:
        data, name, kind = self._controller()
        await self.stop_api()  # k0s stops the API server before etcd
        async with SnapshotFiles.create(directory, kind) as files:
            if kind == "etcd":
                await files.add_database(data / "etcd/member/snap/db")
            else:
                await files.add_cluster_uid(data / "pki", None)
            return await self._finish(files, data, name)

    async def stop_api(self) -> None:
        async with self._changing:
            if self._disk.state().service == _SERVICE:
                await self._supervisor.stop(_SERVICE)

    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        check_restorable(snapshot, "k0s", None)
        check_restorable(snapshot, "k0s", await program_version(self._program()))
        launch = await finish_in_thread(self._prepare, plan)  # k0s was found, so this installs nothing
        if not snapshot.is_external:  # the setting of an external database may come with the backup
            check_datastore(snapshot, has_external_database=not launch.spec.has_etcd)
        check_restore_space(self._disk.path(launch.data_directory), _COPIES * size)

    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        check_restorable(snapshot, "k0s", None)
        launch = await finish_in_thread(self._prepare, plan)
        await self.check(snapshot, plan)
        check_datastore(snapshot, has_external_database=not launch.spec.has_etcd)
        files = await SnapshotFiles.verified(directory, snapshot)
        work = self._disk.path(f"{launch.data_directory}/kairos-restore")
        async with self._changing:
            try:
                with datastore_errors("restore this backup"):
                    files.require(KEYS)
                    tokens = json.loads(files.read(_STATE[0]) or b"{}")
                    if not snapshot.is_external:
                        await self._create_data(files, launch, work)
                    elif service := self._disk.state().service:
                        await self._supervisor.stop(service)
                    known = await asyncio.to_thread(known_authority, self._disk, launch)
                    if known not in ("", files.read("ca.crt").decode().strip()):
                        await leave_former_cluster(self._disk, launch)
                    await finish_in_thread(self._move_into_place, files, launch, work / "data")
                    await finish_in_thread(self._restored.expect, snapshot.cluster_uid, files.exported_revision)
                    if own := kubeconfig_for(self._disk, launch.data_directory, plan.attachment.node_ip or "localhost"):
                        await finish_in_thread(self._disk.write, own)
            finally:
                await finish_in_thread(delete_tree, work, ignore_errors=True)
        if "worker" not in tokens:
            return plan
        for_masters, for_workers = shared_tokens(tokens, launch.spec)
        return replace(plan, cluster_token=for_masters, worker_token=for_workers)

    async def check_restored(self) -> str:
        state = await asyncio.to_thread(self._disk.state)
        return await self._restored.mismatch(f"{state.data_directory}/{ADMIN}")

    async def check_growth(self) -> None:
        with datastore_errors(f"read {CONTROLLER}"):
            is_alone = json.loads(self._disk.read(CONTROLLER) or "{}").get("is_alone")
        if is_alone:
            raise EngineError(
                "k0s cannot add masters to a cluster that uses --single or SQLite. Create a new cluster without them."
            )

    async def _create_data(self, files: SnapshotFiles, launch: Launch, work: Path) -> None:
        """Stop the k0s service, and restore etcd's data into the directory `work/data`.

        After a failure, k0s is restarted with its old data.
        """
        await finish_in_thread(delete_tree, work, ignore_errors=True)
        files.check_space(work, _COPIES)
        await finish_in_thread(work.parent.mkdir, mode=0o755, parents=True, exist_ok=True)
        await files.export_data(work / "etcd-snapshot.db")
        path = argument_value(launch.arguments, "config") or CONFIG
        config = launch.configuration.content if launch.configuration else self._disk.read(path) or ""
        archive = await finish_in_thread(_pack, work, config)
        service = self._disk.state().service
        was_running = bool(service) and await self._supervisor.is_running(service)
        if service:
            await self._supervisor.stop(service)
        flags = (f"--data-dir={work}/data", f"--config-out={work}/unused.yaml")
        try:
            await run_program("env", f"TMPDIR={work}", self._program(), "restore", *flags, archive, timeout=TIMEOUT)
        except EngineError:
            if was_running:
                await self._supervisor.start(service)
            raise

    def _move_into_place(self, files: SnapshotFiles, launch: Launch, new: Path) -> None:
        """Install the restored keys, then etcd's data. Kairos does not start the master until etcd's data exists."""
        data = launch.data_directory
        self._disk.remember(data_directory=data)
        for name, target in zip(_STATE, (TOKENS, REVOCATIONS), strict=True):
            self._disk.write(File(target, files.read(name).decode()))
        self._disk.write(File(RESTORED, ""))
        is_foreign = known_authority(self._disk, launch) != files.read("ca.crt").decode().strip()
        of_kubelet = (f"{data}/{KUBELET_CONFIG}", f"{launch.kubelet_directory}/pki") if is_foreign else ()
        for name in (*of_kubelet, f"{data}/etcd", f"{data}/pki"):
            self._retire(name)
        for path in files.export_keys(self._disk.path(f"{data}/pki"), (*KEYS, *OTHER_KEYS)):
            if path.suffix != ".key":
                path.chmod(0o644)  # k0s runs each component as a user of its own
        if files.kind == "etcd":
            sync_to_disk(*(new / "etcd").rglob("*"), new / "etcd")
            move_content(new / "etcd", self._disk.path(f"{data}/etcd"))
        sync_to_disk(self._disk.path(data))

    def _retire(self, name: str) -> None:
        if kept := self._disk.retire(name, OWN):
            _log.warning("the previous k0s data %s is kept in %s", name, kept)

    def _controller(self) -> tuple[Path, str, str]:
        """Return this controller's data directory, its node name and the kind of its snapshots. Raises EngineError."""
        state = self._disk.state()
        text = self._disk.read(CONTROLLER)
        if state.service != _SERVICE or text is None:
            raise EngineError("only a k0s controller has the cluster's data, and none is set up on this machine.")
        with datastore_errors(f"read {CONTROLLER}"):
            saved = json.loads(text)
        if not (saved["has_etcd"] or saved.get("has_external_database")):
            raise ExternalDatastoreError(_STORAGE)
        name = saved["node_name"] or socket.gethostname().lower()
        return self._disk.path(state.data_directory), name, "etcd" if saved["has_etcd"] else "external"

    async def _finish(self, files: SnapshotFiles, data: Path, node_name: str) -> Snapshot:
        files.add_keys(data / "pki", KEYS, OTHER_KEYS)
        files.add_keys(self._disk.path(HOME.state), (), _STATE)
        return await files.finish("k0s", await program_version(self._program()), node_name)

    def _program(self) -> str:
        program = find_program(self._disk.root)
        if program is None:
            raise EngineError(MISSING)
        return program


def _pack(work: Path, config: str) -> str:
    """Create a k0s backup archive from the snapshot in the directory `work`, and return the archive's path.

    The archive includes a k0s.yaml, which gives etcd its new address.
    """
    (work / "k0s.yaml").write_text(config)
    with tarfile.open(work / "backup.tar.gz", "w:gz", compresslevel=0, format=tarfile.GNU_FORMAT) as archive:
        for name in ("k0s.yaml", "etcd-snapshot.db"):
            archive.add(work / name, name)
            (work / name).unlink()
    return str(work / "backup.tar.gz")
