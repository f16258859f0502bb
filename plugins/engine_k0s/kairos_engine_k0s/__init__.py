"""Kairos Kubernetes engine: k0s."""

from typing import TYPE_CHECKING

from kairos_core import Engine, Register, hookimpl
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings

if TYPE_CHECKING:
    from kairos_engine_k0s.engine import K0sEngine

__all__ = ["ControllerSettings", "K0sEngine", "WorkerSettings"]


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine "k0s", configured by the sections `k0s` and `k0s-worker`."""
    register(
        "k0s",
        _make_engine,
        settings={"k0s": ControllerSettings, "k0s-worker": WorkerSettings},
        services=("k0scontroller", "k0sworker"),
    )


def _make_engine(controller: ControllerSettings, worker: WorkerSettings) -> Engine:
    return _engine_class()(controller, worker)


def _engine_class() -> "type[K0sEngine]":
    from kairos_engine_k0s.engine import K0sEngine  # noqa: PLC0415 - most nodes run k3s

    return K0sEngine


def __getattr__(name: str) -> object:
    """Import `K0sEngine` at its first use (PEP 562)."""
    if name == "K0sEngine":
        return _engine_class()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
