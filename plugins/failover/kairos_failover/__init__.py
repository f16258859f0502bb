"""Keeps the cluster's applications running when a machine is lost."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module

from kairos_core import Job, PeerService, Register, hookimpl
from kairos_core.interfaces.extension import Extension
from kairos_failover.job import FailoverJob, FailoverService
from kairos_failover.settings import NAME, FailoverSettings


@hookimpl
def register_job(register: Register[Job]) -> None:
    register(NAME, FailoverJob, settings=FailoverSettings, section="p2p.failover", needs_root=True)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register(NAME, FailoverService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_failover.routes").ROUTES)


@hookimpl
def register_extension(register: Register[Extension]) -> None:
    register(NAME, lambda: import_module("kairos_failover.extension").FailoverExtension())
