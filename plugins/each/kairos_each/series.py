"""Runs a command on one cluster after another, and stops at the first new problem."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

import click

from kairos_app.api.clusters import Cluster
from kairos_app.cli.output import printable
from kairos_core import ControlError
from kairos_each.connection import Connection
from kairos_each.health import Health, Problem
from kairos_each.invocation import Invocation
from kairos_each.waiting import reminding

RECOVERY_TIMEOUT = 30.0
"""Seconds in which a new problem may end, as after a restart. A higher value reports a lasting one later."""

POLL = 1.0


class Series:
    """One run of a command on several clusters. `settle` is the seconds between the command and the health check."""

    def __init__(self, clusters: Sequence[Cluster], invocation: Invocation, first: str | None, settle: float) -> None:
        self._clusters = clusters
        self._invocation = invocation
        self._settle = settle
        self.remaining = [each.name for each in clusters]
        """The clusters on which the command has not succeeded."""
        self.first = first
        """The cluster on which the command must succeed before it runs on any other."""

    async def run(self) -> None:
        """Run the command on each cluster that answers. Raises ControlError unless it has succeeded on all."""
        for number, cluster in enumerate(self._clusters, 1):
            _say(f"==> {cluster.name} ({number} of {len(self._clusters)})")
            async with Connection(cluster) as connection:
                failure = await self._visit(cluster.name, connection)
            if failure:  # not raised earlier, because that would stop a bridge that a halted rollout needs
                raise ControlError(failure)
        if self.remaining:
            raise ControlError(f"skipped {', '.join(self.remaining)}, which could not be reached")

    async def _visit(self, name: str, connection: Connection) -> str:
        """Run the command on one cluster. Return the reason to stop, or ""."""
        with reminding(lambda: f"Waiting for {name} to answer"):
            before = await connection.open()
        if not before.has_answered:
            reason = before.problems[0].message
            if name == self.first:
                return f"nothing was changed, because {name} must be first, and could not be reached: {reason}"
            _say(f"Skipping {name}: {reason}")
            return ""
        if before.problems:
            _say(f"Warning: {name} already has a problem: {before.problems[0].message}")
        self.first = name
        if code := await self._invocation.run(name):
            return f"stopped at {name}, where the command has failed with exit code {code}"
        _say(f"Checking {name} for new problems")
        with reminding(lambda: f"Checking {name} for new problems"):
            problems = await self._new_problems(connection, before)
        if problems:
            message = printable(problems[0].message)
            return f"stopped at {name}, which has a new problem: {message}. See: kairos doctor --cluster {name}"
        _say(f"{name} is done")
        self.remaining.remove(name)
        self.first = None
        return ""

    async def _new_problems(self, connection: Connection, before: Health) -> list[Problem]:
        await asyncio.sleep(self._settle)
        deadline = time.monotonic() + RECOVERY_TIMEOUT
        while True:
            problems = (await connection.health()).problems_since(before)
            if not problems or time.monotonic() > deadline:
                return problems
            await asyncio.sleep(POLL)


def _say(line: str) -> None:
    click.echo(printable(line), err=True)
