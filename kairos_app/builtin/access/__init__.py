"""The built-in plugin `access`: revocable kubeconfigs for colleagues (`get-kubeconfig --user` and `kairos access`)."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Register, hookimpl
from kairos_core.interfaces.extension import Extension
from kairos_core.interfaces.loss import LossHandler

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("access", lambda: import_module("kairos_app.builtin.access.commands").access)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register("colleagues", lambda: import_module("kairos_app.builtin.access.loss_handler").AccessLossHandler())


@hookimpl
def register_extension(register: Register[Extension]) -> None:
    register("access", lambda: import_module("kairos_app.builtin.access.commands").AccessExtension())
