"""Kairos Kubernetes engine: k3s."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from kairos_core import Engine, Register, hookimpl
from kairos_engine_k3s.engine import K3sEngine
from kairos_engine_k3s.settings import AgentSettings, ServerSettings
from kairos_sdk.engine.memory_reserve import ReserveSettings

if TYPE_CHECKING:
    import click

__all__ = ["AgentSettings", "K3sEngine", "ServerSettings"]


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine "k3s", configured by the sections `k3s`, `k3s-agent` and `memory_reserve`."""
    register(
        "k3s",
        K3sEngine,
        settings={"k3s": ServerSettings, "k3s-agent": AgentSettings, "memory_reserve": ReserveSettings},
        services=("k3s", "k3s-agent"),
    )


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("k3s", lambda: import_module("kairos_engine_k3s.commands").k3s)
