"""Runs unchanged agents, commands and the fake k3s in one process, in virtual time, without root.

    async def scenario(lab):
        machine = await lab.add("node-1")
        [agent] = await launch([machine], Network.new(1))
        await lab.pass_time(30 * 86400, jump=3600)

    run(scenario, seed=7)

A seed always gives the same run. `runs` starts a `worker`, which replaces the operating `system`. The scenario gets a
`lab`, whose machines have the `programs` and the `plugins`, with a `discovery` and a `transport` of their own.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kairos_testing.virtual.runs import Run, VirtualRunner, run

__all__ = ["Run", "VirtualRunner", "run"]


def __getattr__(name: str) -> Any:
    """Import nothing early: the worker must replace the standard library before Kairos is imported."""
    if name not in __all__:
        raise AttributeError(name)
    return getattr(import_module(f"{__name__}.runs"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
