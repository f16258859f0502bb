"""A forked process whose exit code is read outside the event loop."""

from __future__ import annotations

import asyncio
import os

from kairos_testing.lab.forks import Followed, Fork


async def test_waiting_for_a_process_returns_if_it_exits_just_before_being_killed() -> None:
    reading, writing = os.pipe()
    followed = Followed(Fork(reading))
    os.write(writing, b"%d\n0\n" % os.getpid())  # it started, and exited with 0
    os.close(writing)
    followed.kill()
    async with asyncio.timeout(10):
        assert await followed.wait() == 0
    other, writing = os.pipe()  # reuses the freed descriptor
    again = Followed(Fork(other))
    os.write(writing, b"%d\n3\n" % os.getpid())
    os.close(writing)
    async with asyncio.timeout(10):
        assert await again.wait() == 3
