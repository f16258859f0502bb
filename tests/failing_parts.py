"""Imitates bugs in the parts of jobs, for all agents of this process."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from kairos_core.interfaces.supervision import Run, Supervisor

type Place = tuple[str, str]
"""The name of a machine, and JOB/PART."""


class FailingParts:
    """`starts` counts the runs of each part. Those in `broken` fail at each start."""

    def __init__(self) -> None:
        self.starts: Counter[Place] = Counter()
        self.broken: set[Place] = set()
        self._crashes: dict[Place, asyncio.Event] = {}

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Take control of the parts that start in this context."""
        real = Supervisor.keep_running

        async def keep_running(supervisor: Supervisor, name: str, run: Run) -> None:
            place = supervisor.host.me.name, supervisor.full_name(name)
            await real(supervisor, name, partial(self._run, place, run))

        with patch.object(Supervisor, "keep_running", keep_running):
            yield

    @property
    def running(self) -> list[Place]:
        """The parts that are running now."""
        return sorted(self._crashes)

    def crash(self, place: Place) -> None:
        """Make a running part fail once, wherever it is waiting."""
        self._crashes[place].set()

    async def _run(self, place: Place, run: Run) -> None:
        self.starts[place] += 1
        crash = self._crashes[place] = asyncio.Event()

        async def fail() -> None:
            if place not in self.broken:
                await crash.wait()
            raise KeyError("an imitated bug")

        try:
            async with asyncio.TaskGroup() as tasks:
                failing = tasks.create_task(fail())
                await run()
                failing.cancel()
        finally:
            del self._crashes[place]
