"""Maintains a cluster without a central server: backups, restores, rollouts, certificates, and remote logs.

Each package's docstring names its job, and `tests/test_layers.py` has their order.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core import Job, PeerService, Register, hookimpl
from kairos_core.interfaces.extension import Extension
from kairos_core.interfaces.loss import LossHandler
from kairos_fleet.job import FleetJob, FleetService
from kairos_fleet.restore.job import RestoreJob
from kairos_fleet.settings import NAME, BackupSettings, FleetSettings
from kairos_sdk import offsite_settings, retention

if TYPE_CHECKING:
    import click


@hookimpl
def register_job(register: Register[Job]) -> None:
    settings = {
        "p2p.fleet": FleetSettings,
        "p2p.backup": BackupSettings,
        offsite_settings.SECTION: offsite_settings.OffsiteSettings,
        retention.SECTION: retention.RetentionSettings,
    }
    register(NAME, FleetJob, settings=settings, needs_root=False)
    register("fleet-restore", RestoreJob, needs_root=False)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register(NAME, FleetService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_fleet.routes").ROUTES)
    register("rollouts", lambda: import_module("kairos_fleet.routes").ROLLOUT_ROUTES)
    register("fleet-remote", lambda: import_module("kairos_fleet.routes").REMOTE_ROUTES)
    register("fleet-restore", lambda: import_module("kairos_fleet.routes").RESTORE_ROUTES)
    register("fleet-masters", lambda: import_module("kairos_fleet.master_routes").ROUTES)


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("apply", lambda: import_module("kairos_fleet.cli.apply").apply)
    register("backup", lambda: import_module("kairos_fleet.cli.backup").group)
    register("upgrade", lambda: import_module("kairos_fleet.cli.upgrade").group)
    register("rollout", lambda: import_module("kairos_fleet.cli.rollout").group)
    register("restart", lambda: import_module("kairos_fleet.cli.restart").restart)
    register("logs", lambda: import_module("kairos_fleet.cli.remote").logs)
    register("restore", lambda: import_module("kairos_fleet.cli.restore").restore)
    register("cluster.move-master", lambda: import_module("kairos_fleet.cli.restore").move_master)
    register("cluster.definition", lambda: import_module("kairos_fleet.cli.definition").definition)
    register("cluster.defragment", lambda: import_module("kairos_fleet.cli.defragment").defragment)
    register("cluster.grow", lambda: import_module("kairos_fleet.cli.restore").grow)


@hookimpl
def register_actions(register: Register[Sequence[Any]]) -> None:
    register(NAME, lambda: import_module("kairos_fleet.dashboard_actions").ACTIONS)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register(NAME, lambda: import_module("kairos_fleet.cli.before_loss").FleetLossHandler())
    register("fleet-offsite", lambda: import_module("kairos_fleet.cli.outside_copy_loss").OutsideCopyLossHandler())


@hookimpl
def register_extension(register: Register[Extension]) -> None:
    register(NAME, lambda: import_module("kairos_fleet.cli.extension").FleetExtension())
