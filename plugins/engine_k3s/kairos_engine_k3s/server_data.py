"""Guards a server's data: notices its loss, and sets it aside if the machine becomes a worker or changes its cluster.

The plain functions block.
"""

from __future__ import annotations

import logging
import shlex
from pathlib import Path

from kairos_core import EngineError, NodePlan
from kairos_core.system.files import is_present
from kairos_engine_k3s.arguments import parse_arguments
from kairos_engine_k3s.cluster_settings import files_of
from kairos_engine_k3s.launch import ADOPTION_BACKUP, HAS_DATA, Launch, token_of
from kairos_engine_k3s.server_directory import OWN, SQLITE, ServerDirectory
from kairos_engine_k3s.token_store import TokenStore
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.engine.data_mounts import require_unmoved
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

_log = logging.getLogger(__name__)


def retire_server(disk: Disk, data_directory: str) -> None:
    """Move the k3s server data aside when this machine changes from a k3s server to a k3s agent.

    Otherwise k3s would start with outdated certificates and etcd data if the machine became a server again.
    """
    if kubeconfig := disk.state().kubeconfig:  # an administrator's
        disk.remove(kubeconfig)
    retired = disk.retire(f"{data_directory}/server", OWN)
    if retired is not None:
        _log.warning("this machine is a worker now; the data of its control plane is kept in %s", retired)


async def empty_server(disk: Disk, launch: Launch) -> None:
    """Set a stopped server's data and keys aside. The user's manifests stay, and the files that its arguments name."""
    await finish_in_thread(disk.remove, launch.kubeconfig)
    server = ServerDirectory(disk, launch.data_directory, argument_value(launch.effective, "etcd-snapshot-dir") or "")
    if not await finish_in_thread(server.path.exists):
        return
    with datastore_errors(f"set the former cluster's data in {server.path} aside"):
        async with server.replacement(files_of(parse_arguments(map(shlex.quote, launch.effective)))):
            pass  # k3s creates the new content


def retire_adoption_backups(disk: Disk, data_directory: str) -> None:
    """Set these aside on a worker, so that their keys get encrypted. They also outlast a removal of k3s."""
    for backup in sorted(disk.path(data_directory).glob(f"{ADOPTION_BACKUP}*")):
        if backup.is_dir() and ".until-" not in backup.name:
            disk.retire(f"{data_directory}/{backup.name}")


def check_data(disk: Disk, plan: NodePlan, launch: Launch, tokens: TokenStore) -> None:
    """Refuse to start a first master that lost its data, because k3s would create a new, empty cluster."""
    if launch.is_server and not launch.has_external_database:
        require_unmoved(disk, launch.data_directory, "server/db")
    server = disk.path(f"{launch.data_directory}/server")
    begins = launch.is_server and plan.join is None and not launch.has_external_database
    is_gone = not _has_database(server) or is_present(server / "db/etcd/tombstone")
    before = tokens.saved()  # stored outside k3s' directory, so it survives its loss
    has_run = is_present(server / "token") or bool(before.found and before.given and before.given == token_of(plan))
    if begins and is_gone and has_run and argument_value(launch.effective, "server") is None:
        raise EngineError(
            f"a cluster was created on this machine, but its data in {server}/db is gone, so k3s would create "
            "a new one. Mount its disk, or start another master. To lose the changes since the last backup, run: "
            "kairos restore"
        )
    if not _has_database(server):  # this start is meant to create or copy the data
        disk.remove(HAS_DATA)


def note_data(disk: Disk, launch: Launch) -> None:
    """Record that this server has a datastore, so that its service does not start without it."""
    if not is_present(disk.path(HAS_DATA)) and _has_database(disk.path(f"{launch.data_directory}/server")):
        disk.write(File(HAS_DATA, ""))


def _has_database(server: Path) -> bool:
    """The directory `db` does not tell, because it may be an empty disk."""
    return is_present(server / SQLITE) or is_present(server / "db/etcd/member")
