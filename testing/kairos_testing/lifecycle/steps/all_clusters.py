"""The step that runs `kairos each`."""

from __future__ import annotations

import json

from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import CLUSTER
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World


async def visit(world: World) -> None:
    """The overview counts the cluster's own machines, and a command runs on the cluster."""
    outcome = await world.terminal.attempt("each", CLUSTER, "--json")
    _, bracket, rest = outcome.text.partition("[\n")
    if not bracket:
        raise Violation(f"`{outcome.line}` has printed no result: {outcome.text}")
    [row] = json.loads(bracket + rest)
    if row["ready"] != len(world.live):
        raise Violation(f"`{outcome.line}` should count {len(world.live)} ready machines: {row}")
    if bool(outcome.code) != bool(row["problems"]):
        raise Violation(f"`{outcome.line}` exits with {outcome.code} for: {row}")
    await perform(world, "each", "--yes", CLUSTER, "--", "backup", "list", seconds=10)
