"""Chooses the plugins that simulated machines have, and imports them before any run."""

from __future__ import annotations

import asyncio
import importlib.metadata
import pkgutil
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from importlib.metadata import EntryPoint, EntryPoints

from kairos_sdk.firewall import isolation
from kairos_testing.virtual.system.clocks import hash_in_order
from kairos_testing.virtual.system.kernel import replace

LEFT_OUT = (
    "kairos_net_",  # these need a kernel
    "kairos_names",
    "kairos_shares",
    "kairos_engine_k0s",
    "kairos_engine_kubeadm",
    "kairos_deploy",
    "kairos_os_provider",
    "kairos_discovery_",  # these are replaced
    "kairos_transport_tls",
)
"""The beginnings of module names. All other installed plugins run, including those of third parties."""

_OWN = ("discovery", "transport")
_ALWAYS = ("kairos_core", "kairos_sdk", "kairos_app", "kairos_testing.k3s", "kairos_testing.lifecycle")


def install() -> list[str]:
    """Replace the list of installed plugins. Return their top packages."""
    installed = importlib.metadata.entry_points()
    groups = sorted(group for group in installed.groups if group.startswith("kairos."))
    kept = [each for group in groups for each in installed.select(group=group) if not each.module.startswith(LEFT_OUT)]
    own = [EntryPoint(f"virtual_{name}", f"{__package__}.{name}", "kairos.plugins") for name in _OWN]
    replace(importlib.metadata, entry_points=EntryPoints([*kept, *own]).select)
    replace(isolation, keep_isolated=_isolate_no_pods)
    return sorted({*_ALWAYS, *(each.module.partition(".")[0] for each in kept)})


async def _isolate_no_pods(host: object, marker: object, on_loaded: Callable[[], None]) -> None:
    """A simulated machine has neither nftables nor pods."""
    on_loaded()
    await asyncio.Future()


def import_all(packages: list[str]) -> None:
    """Import every module of these packages, so that no run pays for it, and none differs from the others."""
    for name in (*packages, f"{__package__}.lab", *(f"{__package__}.{each}" for each in _OWN)):
        _import_tree(name)
    for name, module in list(sys.modules.items()):
        if name.startswith((*packages, "kairos_testing")):
            for each in list(vars(module).values()):
                if isinstance(each, type) and each.__module__ == name and _is_hashed_by_address(each):
                    hash_in_order(each)


def _import_tree(name: str) -> None:
    with suppress(ImportError):  # some modules are for other systems
        for module in pkgutil.iter_modules(getattr(import_module(name), "__path__", ()), f"{name}."):
            if not module.name.endswith(".__main__"):
                _import_tree(module.name)


def _is_hashed_by_address(kind: type) -> bool:
    own = {name for each in kind.__mro__[:-1] for name in vars(each)}  # without those of `object`
    return "__dict__" in own and "__hash__" not in own
