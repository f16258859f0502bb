"""Kairos Kubernetes engine: k0s."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core import Engine, Register, hookimpl
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings
from kairos_sdk.engine.memory_reserve import ReserveSettings

if TYPE_CHECKING:
    from kairos_engine_k0s.engine import K0sEngine

__all__ = ["ControllerSettings", "K0sEngine", "WorkerSettings"]


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine "k0s", configured by the sections `k0s`, `k0s-worker` and `memory_reserve`."""
    register(
        "k0s",
        _make_engine,
        settings={"k0s": ControllerSettings, "k0s-worker": WorkerSettings, "memory_reserve": ReserveSettings},
        services=("k0scontroller", "k0sworker"),
    )


def _make_engine(controller: ControllerSettings, worker: WorkerSettings, reserve: ReserveSettings) -> Any:
    return __getattr__("K0sEngine")(controller, worker, reserve)


def __getattr__(name: str) -> Any:
    """Import `K0sEngine` at its first use (PEP 562), because most nodes run k3s."""
    if name == "K0sEngine":
        return import_module("kairos_engine_k0s.engine").K0sEngine
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
