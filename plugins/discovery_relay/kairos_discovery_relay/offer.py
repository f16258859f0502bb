"""Registers the command `kairos relay`. This is a separate module so that `kairos --help` imports nothing else."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Register, hookimpl

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("relay", lambda: import_module("kairos_discovery_relay.commands").relay)
