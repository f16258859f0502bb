"""Keeps encrypted backups of local volumes on the cluster's own machines."""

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
