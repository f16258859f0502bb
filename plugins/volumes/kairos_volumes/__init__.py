"""Keeps encrypted backups of local volumes on the cluster's own machines.

These modules describe the formats:

    record.py, holding/shelf.py       a backup's signed record and its list of files, in `volumes/holder/`
    backup/unfinished.py              the files of an interrupted backup
    holding/expiry.py                 what a holder has forgotten or deleted
    topics.py                         the entries in the ledger
    orders.py, token_orders.py        the orders, with and without an operator key
    cli/export.py                     an export
    claims.py                         the annotations of a PersistentVolume
    cluster/enabling.py               the ConfigMap that records `kairos volume disable`
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Job, PeerService, Register, hookimpl
from kairos_core.interfaces.loss import LossHandler
from kairos_sdk import offsite_settings, retention
from kairos_volumes.job import VolumesJob, VolumesService
from kairos_volumes.settings import NAME, VolumeSettings

if TYPE_CHECKING:
    import click


@hookimpl
def register_job(register: Register[Job]) -> None:
    settings = {
        "p2p.volumes": VolumeSettings,
        offsite_settings.SECTION: offsite_settings.OffsiteSettings,
        retention.SECTION: retention.RetentionSettings,
    }
    register(NAME, VolumesJob, settings=settings, needs_root=False)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register(NAME, VolumesService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_volumes.routes").ROUTES)


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("volume", lambda: import_module("kairos_volumes.cli.commands").group)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register(NAME, lambda: import_module("kairos_volumes.cli.loss_handler").VolumesLossHandler())
