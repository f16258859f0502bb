"""The datastore of k3s: snapshots, restores, and the conversion from SQLite to etcd.

k3s encrypts the cluster's keys in an external database with the server token, so that token is what its snapshot saves.
Source: docs.k3s.io, datastore/backup-restore.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import shlex
import socket
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from kairos_core import Datastore, EngineError, NodePlan, SecretStr, Snapshot
from kairos_core.system.files import is_present
from kairos_core.version import version_numbers
from kairos_engine_k3s.arguments import parse_arguments
from kairos_engine_k3s.binary import MISSING, find_program, program_version
from kairos_engine_k3s.cluster_settings import files_of
from kairos_engine_k3s.configuration import configured_keys, read_configuration
from kairos_engine_k3s.download_servers import may_download
from kairos_engine_k3s.installer import Installer
from kairos_engine_k3s.isolated import IsolatedServer
from kairos_engine_k3s.launch import ARGUMENTS, HOME, ISOLATED_LOG, MEMORY, Launch, launch_on
from kairos_engine_k3s.node_password import delete_lost_password
from kairos_engine_k3s.server_directory import ETCD, SQLITE, ServerDirectory, recover
from kairos_engine_k3s.settings import ServerSettings
from kairos_engine_k3s.snapshots import (
    NEW_ETCD,
    OPTIONAL,
    REQUIRED,
    TIMEOUT,
    delete_expiring_keys,
    fill_server,
    reset_etcd,
    save_data,
)
from kairos_engine_k3s.token_store import TokenStore, given_agent_token
from kairos_engine_k3s.tokens import password, shared_token
from kairos_sdk.datastore.compatibility import check_datastore, check_restorable
from kairos_sdk.datastore.files import SnapshotFiles, check_restore_space
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.engine.data_mounts import DataMounts
from kairos_sdk.engine.foreign import Intent, refuse_foreign
from kairos_sdk.engine.restore_check import RestoreCheck
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

_MAY_NOT_CONVERT = ((1, 31, 9), (1, 32, 5), (1, 33, 1))
"""The last releases before the fix of k3s#12478, in which k3s exits during the conversion."""

REPLAY_TIMEOUT = 45.0
"""Seconds that etcd gets to apply its log before a final snapshot. Without a quorum, all of this time passes."""

_COPIES = 4  # of the data, on the disk at the same time during a restore
_NODE_PASSWORD = "etc/rancher/node/password"  # noqa: S105 - a path
_AGENT_PASSWORD = "agent-token"  # noqa: S105 - a file name
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineParts:
    """The objects that the k3s datastore shares with the engine.

    Hold the lock `changing` while you change the k3s service or its data.
    """

    disk: Disk
    supervisor: Supervisor
    installer: Installer
    settings: ServerSettings
    changing: asyncio.Lock
    launch_of: Callable[[NodePlan], Launch]


class K3sDatastore(Datastore):
    """The datastore of the k3s on this machine."""

    def __init__(self, parts: EngineParts) -> None:
        self._parts = parts
        self._disk = parts.disk
        self._restored = RestoreCheck(parts.disk, HOME)

    async def snapshot(self, directory: Path) -> Snapshot:
        launch, server = self._installed_server()
        async with SnapshotFiles.create(directory, _kind(launch, server)) as files:
            if launch.has_external_database:
                await files.add_cluster_uid(server.path, self._disk.path(launch.kubeconfig))
            else:
                await save_data(files, server, launch)
            return await self._finish(files, launch, server)

    async def final_snapshot(self, directory: Path) -> Snapshot:
        async with self._parts.changing:
            await self._recover()
            launch, server = self._installed_server()
            await self._parts.supervisor.stop(launch.service)
            if _kind(launch, server) == "etcd":
                # k3s may exit before etcd has written its last changes from its log to its database file.
                with datastore_errors("take a snapshot"):
                    if not await self._isolated(launch).run_until_ready(timeout=REPLAY_TIMEOUT, port=launch.port):
                        _log.warning(
                            "etcd has no quorum; the snapshot contains only the changes that this etcd member has"
                        )
            return await self._stopped_snapshot(directory, launch, server)

    async def stop_api(self) -> None:
        async with self._parts.changing:
            if self._disk.state().service == "k3s":
                await self._parts.supervisor.stop("k3s")

    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        launch = self._parts.launch_of(plan)
        await asyncio.to_thread(refuse_foreign, self._disk.root, Intent("k3s", launch.data_directory))
        await asyncio.to_thread(DataMounts(self._disk, HOME, launch.needed_directories).require)
        if not snapshot.is_external:  # the setting of an external database may come with the backup
            check_datastore(snapshot, has_external_database=launch.has_external_database)
        program = find_program(self._disk.root)
        install = self._parts.settings.install
        installed = await program_version(program) if program else None
        check_restorable(snapshot, "k3s", self._parts.installer.version_to_run(installed))
        if program is None and install.source is None and not may_download(install):
            raise EngineError(MISSING)
        for directory in self._places(launch):
            check_restore_space(directory, _COPIES * size)

    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        await self.check(snapshot, plan)
        files = await SnapshotFiles.verified(directory, snapshot)
        async with self._parts.changing:
            version = await program_version(await self._parts.installer.provide_program())
            check_restorable(snapshot, "k3s", version)
            with datastore_errors("restore this backup"):
                files.require(REQUIRED)
                token, agents = (files.read(name).decode().strip() for name in ("token", _AGENT_PASSWORD))
                plan = replace(plan, cluster_token=SecretStr(token), worker_token=SecretStr(agents) if agents else None)
                launch = self._parts.launch_of(plan)
                check_datastore(snapshot, has_external_database=launch.has_external_database)
                for place in self._places(launch):
                    files.check_space(place, _COPIES)
                # k3s waits for that file, which may have been lost with the old master.
                if agents and launch.agent_token_file and not is_present(self._disk.path(launch.agent_token_file)):
                    await finish_in_thread(self._disk.write, File(launch.agent_token_file, f"{agents}\n"))
                await self._replace(files, snapshot, launch)
                # Against the arguments of the replaced cluster, the backup's settings would look like a change.
                if is_present(self._disk.path(ARGUMENTS)):
                    await finish_in_thread(self._disk.write, File(ARGUMENTS, json.dumps(launch.arguments)))
                if snapshot.node_name == _node_name(launch):  # the cluster knows this name by the old password
                    await finish_in_thread(files.export_keys, self._disk.root, [_NODE_PASSWORD])
            self._disk.remove(MEMORY)
        return plan

    async def check_restored(self) -> str:
        return await self._restored.mismatch((await asyncio.to_thread(self._disk.state)).kubeconfig)

    async def token_digest(self) -> str:
        launch, _server = await asyncio.to_thread(self._installed_server)
        if not launch.has_external_database:
            return ""
        token = await asyncio.to_thread(self._current_token, launch)
        return hashlib.sha256(password(token).encode()).hexdigest()

    async def check_growth(self) -> None:
        self._installed_server()

    async def prepare_growth(self, plan: NodePlan) -> None:
        async with self._parts.changing:
            await self._recover()
            await self.check_growth()
            launch = self._parts.launch_of(plan)
            server = ServerDirectory(self._disk, launch.data_directory)
            if not launch.has_etcd or server.kind != "sqlite":
                return
            # The token may have been rotated since the plan was made. Without this variable, k3s reads its token file.
            launch = replace(launch, environment={k: v for k, v in launch.environment.items() if k != "K3S_TOKEN"})
            scratch = server.path.with_name("server.before-etcd")
            try:
                await self._parts.supervisor.stop(launch.service)
                await finish_in_thread(delete_tree, scratch, ignore_errors=True)
                snapshot = await self._stopped_snapshot(scratch, launch, server)
                with datastore_errors("convert SQLite to etcd"):
                    files = SnapshotFiles(scratch, "sqlite")
                    for place in self._places(launch):
                        files.check_space(place, _COPIES)
                    await self._replace(files, snapshot, launch)
            except EngineError as error:
                await self._recover()  # it decides which data stays
                datastore = "etcd" if server.kind == "etcd" else "SQLite"
                raise EngineError(f"{str(error).rstrip('.')}. The cluster continues with {datastore}.") from None
            finally:
                await finish_in_thread(delete_tree, scratch, ignore_errors=True)
                await self._recover()  # k3s must accept no write into data that will be undone
                await self._parts.supervisor.start(launch.service)  # k3s uses the datastore that it finds

    async def _replace(self, files: SnapshotFiles, snapshot: Snapshot, launch: Launch) -> None:
        """Stop k3s, and restore its server directory from a snapshot. Convert SQLite data if k3s must use etcd."""
        if service := self._disk.state().service:
            await self._parts.supervisor.stop(service)
        await self._recover()
        await finish_in_thread(self._disk.remember, data_directory=launch.data_directory)
        snapshots = argument_value(launch.effective, "etcd-snapshot-dir") or ""
        server = ServerDirectory(self._disk, launch.data_directory, snapshots)
        async with server.replacement(files_of(parse_arguments(map(shlex.quote, launch.effective)))):
            await fill_server(files, server, self._isolated(launch), launch)
            revision = files.exported_revision
            if files.kind == "sqlite" and launch.has_etcd:
                try:
                    revision = await self._convert(snapshot, launch, server)
                except EngineError as error:
                    if version_numbers(version := await program_version(self._program())) not in _MAY_NOT_CONVERT:
                        raise
                    cause = f"k3s {version} has a known bug in this conversion (k3s#12478)"
                    raise EngineError(f"{str(error).rstrip('.')}. {cause}: upgrade Kubernetes first.") from None
            if snapshot.node_name != _node_name(launch):
                await delete_lost_password(self._isolated(launch), server.path, _node_name(launch))
            await finish_in_thread(self._restored.expect, snapshot.cluster_uid, revision)

    async def _convert(self, before: Snapshot, launch: Launch, server: ServerDirectory) -> int:
        """Convert SQLite to etcd, and return the new revision.

        It must succeed in one run, since k3s would skip a failed conversion at its next start (k3s#3231).
        """
        k3s = self._isolated(launch)
        scratch = server.path / "converted"
        await finish_in_thread(delete_expiring_keys, server.path / SQLITE)
        if not await k3s.run_until_ready(*NEW_ETCD, timeout=TIMEOUT):
            raise k3s.failure(f"k3s did not convert SQLite to etcd within {TIMEOUT:.0f} s")
        if is_present(server.path / SQLITE) or server.kind != "etcd":  # k3s renames the file after the last key
            raise EngineError(f"k3s did not convert SQLite to etcd (see {k3s.log}).")
        if (await self._stopped_snapshot(scratch, launch, server)).cluster_uid != before.cluster_uid:
            raise EngineError(f"k3s started an empty cluster instead of converting SQLite to etcd (see {k3s.log}).")
        # The conversion numbers the revisions from 1 again. A restore advances them, which running clients need.
        await finish_in_thread(server.content.clear, "db")
        converted = SnapshotFiles(scratch, "etcd")
        await reset_etcd(converted, server, k3s)
        await finish_in_thread(delete_tree, scratch)
        return converted.exported_revision

    async def _stopped_snapshot(self, directory: Path, launch: Launch, server: ServerDirectory) -> Snapshot:
        async with SnapshotFiles.create(directory, _kind(launch, server)) as files:
            if launch.has_external_database:
                await files.add_cluster_uid(server.path, None)
            else:
                await files.add_database(server.path / (SQLITE if files.kind == "sqlite" else ETCD))
            return await self._finish(files, launch, server)

    async def _finish(self, files: SnapshotFiles, launch: Launch, server: ServerDirectory) -> Snapshot:
        files.add_keys(server.path, REQUIRED, OPTIONAL)
        files.write("token", f"{self._current_token(launch)}\n".encode())
        files.add_keys(self._disk.root, (), [_NODE_PASSWORD])
        if agents := given_agent_token(self._disk, launch):
            files.write(_AGENT_PASSWORD, password(agents).encode())
        return await files.finish("k3s", await program_version(self._program()), _node_name(launch))

    def _places(self, launch: Launch) -> list[Path]:
        """Return the directories into which a restore copies the data. Each may be on a disk of its own."""
        return [
            self._disk.path(f"{launch.data_directory}/{name}") for name in ("server", "server/db", "server/db/etcd")
        ]

    def _current_token(self, launch: Launch) -> str:
        """Return the token that opens the cluster's data. Raises EngineError.

        Another master may have rotated it, which this server's file shows only after its next start.
        """
        store = TokenStore(self._disk)
        memory = store.saved()
        token = shared_token(store.found(launch, memory), memory) or memory.written
        if not token:
            raise EngineError(f"{launch.data_directory}/server/token is damaged. Start k3s, which writes it again.")
        return token

    async def _recover(self) -> None:
        await recover(self._disk, self._parts.supervisor)

    def _installed_server(self) -> tuple[Launch, ServerDirectory]:
        """Return the saved start configuration and the directory of this machine's server. Raises EngineError."""
        launch = launch_on(self._disk)
        arguments = self._disk.read(ARGUMENTS)
        if launch is None or not launch.is_server:
            raise EngineError("only a k3s server has the cluster's data, and none is installed on this machine.")
        if arguments is None:
            raise EngineError("the arguments of this k3s server are not saved yet. Start the agent, and try again.")
        configured = read_configuration(self._disk, self._parts.settings.in_force)
        with datastore_errors(f"read {ARGUMENTS}"):
            launch = replace(launch, arguments=tuple(json.loads(arguments)), configured=tuple(map(str, configured)))
        server = ServerDirectory(self._disk, launch.data_directory)
        if not _kind(launch, server):
            raise EngineError(f"this k3s server has no datastore in {server.path}/db. Use a master that is ready.")
        return launch, server

    def _isolated(self, launch: Launch) -> IsolatedServer:
        return IsolatedServer(
            program=self._program(),
            arguments=launch.arguments,
            environment={name: value.get_secret_value() for name, value in launch.environment.items()},
            kubeconfig=self._disk.path(launch.kubeconfig),
            log=self._disk.path(ISOLATED_LOG),
            data_directory=self._disk.path(launch.data_directory),
            backdated=self._disk.path(launch.passwords),
            config_keys=configured_keys(self._disk, self._parts.settings.in_force),
        )

    def _program(self) -> str:
        program = find_program(self._disk.root)
        if program is None:
            raise EngineError(MISSING)
        return program


def _kind(launch: Launch, server: ServerDirectory) -> str:
    """Return the kind of this server's snapshots, or "" if it has no datastore."""
    return "external" if launch.has_external_database else server.kind or ""


def _node_name(launch: Launch) -> str:
    return (argument_value(launch.effective, "node-name") or socket.gethostname()).lower()
