"""Registers the command `kairos vpn`. This is a separate module, so that `kairos --help` does not import the VPN."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Register, hookimpl

if TYPE_CHECKING:
    import click


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("vpn", lambda: import_module("kairos_net_vpn.commands").vpn)
