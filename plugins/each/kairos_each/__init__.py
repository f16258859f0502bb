"""Shows all clusters of a laptop, and runs a command on each. It adds a command, and nothing to the agent."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Register, hookimpl

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("each", lambda: import_module("kairos_each.command").command)
