"""The built-in plugin `dashboard`: a web page at `/` that shows and changes the cluster, and `kairos dashboard`."""

from collections.abc import Sequence
from importlib import import_module
from typing import Any

from kairos_core import Register, hookimpl


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register("dashboard", lambda: import_module("kairos_app.builtin.dashboard.routes").page_routes())


@hookimpl
def register_actions(register: Register[Sequence[Any]]) -> None:
    register("dashboard", lambda: import_module("kairos_app.builtin.dashboard.core_actions").ACTIONS)


@hookimpl
def register_commands(register: Register[Any]) -> None:
    register("dashboard", lambda: import_module("kairos_app.builtin.dashboard.command").dashboard)
