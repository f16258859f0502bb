"""Divides the machines of a rollout into batches. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core import PeerId
from kairos_fleet.rollout.state import MAX_BATCH

BATCH_SHARE = 10
"""By default, one in this many workers takes its turn at the same time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A machine that a rollout may change. `accepts` lists the kinds of rollouts that its agent allows."""

    peer: PeerId
    name: str
    is_master: bool = False
    is_alive: bool = True
    is_ready: bool = True
    site: str = ""
    accepts: tuple[str, ...] = ()
    arch: str = ""
    engine: str = ""  # empty unless it can change its version
    kubernetes: str = ""
    minor_upgrade_problem: str = ""


def plan_batches(machines: Sequence[Machine], *, canary: bool, size: int | None = None) -> list[list[Machine]]:
    """Divide machines into the batches of a rollout, in the order in which the batches are changed.

    Masters that are down come first, then an optional canary worker, then each other master alone, then the workers.
    """
    ranked = sorted(machines, key=lambda each: (not each.is_alive, each.name, each.peer))
    down = [[each] for each in ranked if each.is_master and not each.is_ready]
    masters = [[each] for each in ranked if each.is_master and each.is_ready]
    workers = [each for each in ranked if not each.is_master]
    size = min(size or max(1, len(workers) // BATCH_SHARE), MAX_BATCH)
    first = [[workers.pop(0)]] if canary and workers and workers[0].is_alive else []
    return [*down, *first, *masters, *(workers[at : at + size] for at in range(0, len(workers), size))]
