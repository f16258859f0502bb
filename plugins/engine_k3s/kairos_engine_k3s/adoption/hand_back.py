"""Leaves a k3s that needs nothing of Kairos. The agent must be stopped. Each step may be repeated."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace

from kairos_core import EngineError
from kairos_core.system.files import is_present, sync_to_disk
from kairos_engine_k3s.adoption import worker_token
from kairos_engine_k3s.adoption.plain_files import (
    REPEAT_FIRST_COMMAND,
    is_half_written,
    passwords_drop_in,
    plan_plain_files,
    write_plain_files,
)
from kairos_engine_k3s.adoption.plain_settings import has_lost_its_server
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.unit import UNITS
from kairos_engine_k3s.binary import PROGRAM, keep_kubectl
from kairos_engine_k3s.launch import HOME
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.host.trees import delete_tree, remove_if_empty
from kairos_sdk.service.installed_files import Disk, aside_path
from kairos_sdk.service.supervisor import Supervisor

_STORED_VERSIONS = "/usr/local/bin/.kairos-k3s"


def check_hand_back(disk: Disk) -> None:
    """Raise EngineError if this machine's k3s cannot run without Kairos."""
    if not disk.path("/run/systemd/system").is_dir():
        raise EngineError("it does not run systemd, and Kairos writes no plain k3s in /etc/init.d")
    # Kairos is purged afterwards, and must then have no Kubernetes left.
    for record in disk.path(HOME.state).parent.glob("engine_*/state.json"):
        if record.parent != disk.path(HOME.state):
            raise EngineError(f"Kairos runs {record.parent.name.removeprefix('engine_')} there, and not k3s")
    if not disk.state().service and any(disk.path(UNITS).glob("k3s*.service.d/00-kairos.conf")):
        raise EngineError(f"{HOME.state} has lost its record. Start the service kairos, which writes it again")
    if "KAIROS_INTERFACE" in disk.environment():
        raise EngineError(
            "its k3s uses the addresses of the VPN, which ends with Kairos. First set p2p.vpn.create to false in the "
            "cluster's file, and run with all machines: kairos deploy --update HOST..."
        )


async def hand_back(disk: Disk, supervisor: Supervisor, *, is_undo: bool) -> str:
    """Give this machine its own files again, or else plain ones, and describe the result. Raises EngineError.

    k3s restarts only if its unit gets another name, or if it is a server that drops Kairos' agent token. With
    `is_undo`, it always returns to its own files, and restarts.
    """
    record = Record.read(disk)
    state = disk.state()
    if record is None and not state.service:
        return "k3s keeps its files"
    has_agent_token = state.service == "k3s" and worker_token.is_in_use(disk)
    with datastore_errors("hand k3s back"):
        if record and (is_undo or not record.confirmed or _is_as_adopted(record, disk)):
            if has_agent_token and not is_undo:
                # `k3s secrets-encrypt` and `rotate-ca` copy the agent token into the datastore, which then differs from
                # the file at every start. Source: the callers of `Save` in k3s' pkg/cluster/storage.go.
                disk.write(passwords_drop_in(record.service, _passwords(record)))
            restarts = has_agent_token or (is_undo and bool(state.files))
            await _return_to_own_files(record, disk, supervisor, restarts=restarts)
            result = f"k3s has its own files again, and runs as {record.service}.service"
            if not is_undo:
                result += f". {REPEAT_FIRST_COMMAND}"
        else:
            plain = plan_plain_files(state.service, disk)
            if plain.service != state.service:
                await supervisor.stop(state.service)
            write_plain_files(plain, disk)
            restarts = has_agent_token and worker_token.is_dropped(disk)
            await (supervisor.restart if restarts else supervisor.start)(plain.service)
            result = plain.result
        _forget(disk)
    return result


def _is_as_adopted(record: Record, disk: Disk) -> bool:
    """Return True if the owner's files would start the k3s that runs now."""
    if is_half_written(disk.state().service, disk):
        return False
    if worker_token.is_in_use(disk) and not worker_token.is_dropped(disk):
        return False
    return record.confirmed == record.fingerprint(disk) and not has_lost_its_server(record, disk)


async def _return_to_own_files(record: Record, disk: Disk, supervisor: Supervisor, *, restarts: bool) -> None:
    state = disk.state()
    replace(record, confirmed="").save(disk)  # a repeated call must take this way too
    if state.service not in ("", record.service):
        await supervisor.stop(state.service)
    for name in dict.fromkeys((*state.files, *record.changes, *record.kept)):
        path = disk.path(name)
        if name in record.kept and is_present(aside_path(path)):
            aside_path(path).replace(path)
            aside_path(path).unlink(missing_ok=True)  # a rename keeps both names if they are links to one file
        elif name not in record.kept:
            path.unlink(missing_ok=True)
        if is_present(path.parent):
            sync_to_disk(path.parent)
        if path.parent.name.endswith(".service.d"):
            remove_if_empty(path.parent)
    if restarts:
        with suppress(FileNotFoundError):  # an undo leaves no drop-in that does this
            os.utime(disk.path(_passwords(record)), (0, 0))
    await (supervisor.restart if restarts else supervisor.start)(record.service)


def _passwords(record: Record) -> str:
    return f"{record.data_directory}/server/cred/passwd"


def _forget(disk: Disk) -> None:
    """Delete the engine's records, so that not even a purge touches this k3s. The running version stays installed."""
    keep_kubectl(disk)
    aside_path(disk.path(PROGRAM)).unlink(missing_ok=True)
    delete_tree(disk.path(_STORED_VERSIONS), ignore_errors=True)
    forgotten = disk.retire(HOME.state)  # at once, because some of these files make no sense without the others
    if forgotten is not None:
        delete_tree(forgotten)
