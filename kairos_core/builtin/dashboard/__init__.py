"""The built-in plugin `dashboard`: a web page at `/` that shows the cluster, and the event stream that updates it."""

from collections.abc import Sequence
from importlib import import_module

from kairos_core import Register, hookimpl


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register("dashboard", lambda: import_module("kairos_core.builtin.dashboard.routes").page_routes())
