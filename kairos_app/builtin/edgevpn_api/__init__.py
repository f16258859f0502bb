"""The built-in plugin `edgevpn_api`: the HTTP API of EdgeVPN, so that its clients work with Kairos."""

from collections.abc import Sequence
from importlib import import_module

from kairos_core import Register, hookimpl


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register("edgevpn_api", lambda: import_module("kairos_app.builtin.edgevpn_api.routes").OPERATIONS)
