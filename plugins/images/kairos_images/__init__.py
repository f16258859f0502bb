"""Pushes container images to a cluster that has no registry."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Job, PeerService, Register, hookimpl
from kairos_core.interfaces.loss import LossHandler
from kairos_images.job import ImagesJob, ImagesService
from kairos_images.settings import NAME, ImageSettings

if TYPE_CHECKING:
    import click


@hookimpl
def register_job(register: Register[Job]) -> None:
    register(NAME, ImagesJob, settings=ImageSettings, section="p2p.images", needs_root=False)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register(NAME, ImagesService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_images.routes").ROUTES)


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("image", lambda: import_module("kairos_images.cli.commands").group)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register(NAME, lambda: import_module("kairos_images.cli.loss_handler").ImagesLossHandler())
