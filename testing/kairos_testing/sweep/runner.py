"""Starts the simulation for the trials of an operation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kairos_testing.lifecycle.virtual import new_world
from kairos_testing.sweep.operations import OPERATIONS
from kairos_testing.sweep.plan import Plan
from kairos_testing.sweep.results import Result, read_results
from kairos_testing.virtual import VirtualRunner

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import VirtualLab


def sweep(runner: VirtualRunner, operation: str, plan: Plan) -> list[Result]:
    """Play an operation's trials, and return the new results. The last is that of the run without a fault.

    Raises LabError if the operation cannot be prepared.
    """
    earlier = len(read_results(plan.results))
    runner.run(play_trials, operation, plan)
    return [each for each in read_results(plan.results)[earlier:] if each.operation == operation]


async def play_trials(lab: VirtualLab, operation: str, plan: Plan) -> None:
    """The scenario of `sweep`."""
    from kairos_testing.sweep.trials import Trials

    world = await new_world(lab, 1, is_verbose=False)
    await Trials(world, operation, await OPERATIONS[operation](world), plan).play()
