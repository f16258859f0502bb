"""A forked process whose exit code is read outside the event loop."""

from __future__ import annotations

import asyncio
import os

from kairos_testing.lab.forks import Followed, Fork


async def test_wait_returns_if_the_process_exits_just_before_it_is_killed() -> None:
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
