"""The step that runs `kairos each`."""

from __future__ import annotations

import json
import re

from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import CLUSTER
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

_NEW_OUTAGE = re.compile(r"which has a new problem: \S+ is down: ")
"""The applications of a life have no pods, so a new one rightly stops the command when it begins to count as down."""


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
    words = ("each", "--yes", CLUSTER, "--", "backup", "list")
    if world.fault is None:
        outcome = await world.terminal.attempt(*words)
        if not (outcome.code and _NEW_OUTAGE.search(outcome.text)):
            outcome.require_success()
            return
    await perform(world, *words, seconds=10)
