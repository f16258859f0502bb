"""The built-in plugin `monitoring`: a read-only port for Prometheus, alert rules, and the command `kairos metrics`."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from kairos_app.builtin.monitoring.job import NAME, MetricsJob, MetricsSettings
from kairos_core import Job, Register, hookimpl

if TYPE_CHECKING:
    import click


@hookimpl
def register_job(register: Register[Job]) -> None:
    register(NAME, MetricsJob, settings=MetricsSettings, section="p2p.metrics", needs_root=False)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register(NAME, lambda: import_module("kairos_app.builtin.monitoring.routes").ROUTES)


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("metrics", lambda: import_module("kairos_app.builtin.monitoring.commands").metrics)
