"""DNS names for machines and pods, such as node-2.kairos: the job `names` and the command `kairos name`."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Job, Register, hookimpl
from kairos_names.job import Names
from kairos_names.settings import NamesSettings, Switch

if TYPE_CHECKING:
    import click


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("names", Names, settings={"p2p": Switch, "p2p.names": NamesSettings}, feature="dns")


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("name", lambda: import_module("kairos_names.commands").group)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register("names", lambda: import_module("kairos_names.routes").ROUTES)
