"""Tells the owner about the cluster's lasting problems: through ntfy, a webhook, or a heartbeat service."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module

from kairos_core import Job, PeerService, Register, hookimpl
from kairos_core.interfaces.loss import LossHandler
from kairos_notify.job import NotifyJob, NotifyService
from kairos_notify.naming import NAME


@hookimpl
def register_job(register: Register[Job]) -> None:
    register(NAME, NotifyJob, needs_root=False)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register(NAME, NotifyService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_notify.routes").ROUTES)


@hookimpl
def register_commands(register: Register[object]) -> None:
    register("notify", lambda: import_module("kairos_notify.commands").group)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register(NAME, lambda: import_module("kairos_notify.loss_handler").NotifyLossHandler())
