"""Protects a rebuilt cluster as the old one was: with several masters, and with a copy outside."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import selected_cluster
from kairos_app.cli.output import say
from kairos_app.cli.progress import Progress
from kairos_app.cli.signing import Signer
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import KairosError
from kairos_core.host.files import read_documents
from kairos_fleet.client.rebuild_tasks import run_task
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.recovery.masters import add_masters
from kairos_fleet.recovery.outside import Found
from kairos_fleet.recovery.session import Session
from kairos_fleet.recovery.steps import finish
from kairos_fleet.restore_requests import Operation
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import Destination


class NotMountedError(OperationError):
    """Only this computer has the directory of the old copy, as with a USB disk."""


@dataclass(frozen=True, slots=True)
class OwnFile:
    """The running cluster's file on this machine. `rebuilds` is the scope of the cluster that it was made from."""

    path: Path
    rebuilds: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NewCopy:
    """The arguments of `kairos backup mirror`. `options` has `keep_all`, `volumes` and `limit_mbit`, if known."""

    place: Destination
    node: str | None
    config: Path | None
    options: Mapping[str, Any]


SetUpCopy = Callable[[ApiClient, NewCopy], None]


def find_own_file(client: ApiClient) -> OwnFile | None:
    """Look for the running cluster's file among those of the bridge, and of the selected cluster."""
    status = client.status()
    paths = [Path(each) for each in client.get("backups").get("config_paths", ())]
    with suppress(KairosError):
        paths += [cluster.file] if (cluster := selected_cluster()) else []
    documents = []
    for path in paths:
        with suppress(KairosError):
            documents += read_documents([path])
    for name, text in documents:
        with suppress(KairosError):
            summary = summarize_config([(name, text)])
            if (summary.network, summary.network_id) == (status["network_hash"], status["network_id"]):
                return OwnFile(Path(name), summary.rebuilds)
    return None


def grow_again(client: ApiClient, masters: int, timeout: float) -> int:
    """Promote workers until there are this many masters, or no machine is left. Return the number of masters.

    Raises KairosError.
    """
    progress = Progress(timeout)
    while True:
        session = Session(client, "add masters", say, Operation.GROW)
        cluster = session.cluster
        online = [each for each in cluster.machines if each.alive and each.role != "none"]
        count = min(masters, len(online))
        if not cluster.has_external_datastore:  # etcd needs an odd number
            count -= 1 - count % 2
        if count <= len(cluster.master_peers):
            session.wait_for_masters(timeout)
            return len(cluster.master_peers)
        workers = [each for each in online if each.role == "worker" and each.engine == "ready"]
        if len(cluster.ready_masters) + len(workers) >= count or progress.is_over:
            break
        progress.report("Waiting for the other machines to join the restored cluster")
        progress.pause(1)
    add_masters(session, count, (), yes=True)
    finish(session, "The cluster runs", timeout)
    return count


def find_writer(signer: Signer, place: Destination, found: Found, former: str) -> tuple[Destination, str | None]:
    """Return the place for the new copy, and for a directory the machine that has it. Raises KairosError.

    A machine may have the directory at the same path as this computer, or at the old cluster's, which is `former`.
    """
    if place.is_bucket:
        return place, None
    machines = [str(each.peer) for each in RolloutClient(signer.client).machines() if each.is_alive]
    for directory in dict.fromkeys(each for each in (former, place.url) if each.startswith("/")):
        for peer in machines:
            if run_task(signer, peer, task="has-path", path=f"{directory}/{found.entry.file}"):
                return Destination(url=directory), peer
    raise NotMountedError(f"no machine has mounted {former if former.startswith('/') else place}")


def mirror_command(place: Destination) -> str:
    """Return the command that sets up a copy like this one."""
    if not place.is_bucket:
        return "kairos backup mirror DIRECTORY --node NODE"
    return shlex.join(["kairos", "backup", "mirror", *place_arguments(place)])


def place_arguments(place: Destination) -> list[str]:
    """Return the arguments with which a command names this place."""
    if not place.is_bucket:
        return [place.url]
    words = [place.url, "--endpoint", place.endpoint]
    words += ["--region", place.region] if place.region else []
    words += ["--ca", "FILE"] if place.ca else []
    return words
