"""Every hook is documented, and used by a built-in plugin so that it is tested."""

from __future__ import annotations

import inspect
from collections.abc import Callable

import pytest

from kairos_core import hookspecs
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins

HOOKS: dict[str, Callable[..., None]] = {
    name: function
    for name, function in inspect.getmembers(hookspecs, inspect.isfunction)
    if getattr(function, f"{hookspecs.PROJECT}_spec", None) is not None
}

BUILT_IN = {
    Kind.DISCOVERY: "mdns",
    Kind.TRANSPORT: "tls",
    Kind.LEDGER_STORE: "sqlite",
    Kind.NETWORK: "vpn",
    Kind.ENGINE: "k3s",
    Kind.JOB: "names",
    Kind.PEER_SERVICE: "forward",
    Kind.ROUTES: "dashboard",
    Kind.COMMANDS: "vpn",
    Kind.ACTIONS: "dashboard",
    Kind.LOSS_HANDLER: "volumes",
    Kind.EXTENSION: "failover",
}


def test_there_is_one_hook_for_each_plugin_kind() -> None:
    assert set(HOOKS) == {kind.hook for kind in Kind}


@pytest.mark.parametrize("name", HOOKS)
def test_each_hook_has_a_docstring_and_takes_only_the_register_argument(name: str) -> None:
    assert inspect.getdoc(HOOKS[name])
    assert list(inspect.signature(HOOKS[name]).parameters) == ["register"]
    assert not inspect.iscoroutinefunction(HOOKS[name])


@pytest.mark.parametrize(("kind", "name"), BUILT_IN.items())
def test_each_hook_is_used_by_a_built_in_plugin(kind: Kind, name: str) -> None:
    plugins = load_plugins()
    assert name in plugins.offers(kind), [record for record in plugins.records if record.state != "loaded"]


def test_every_plugin_kind_has_a_built_in_plugin() -> None:
    assert set(Kind) == set(BUILT_IN)
