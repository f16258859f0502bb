"""A virtual clock for tests of one component. Whole agents run in `kairos_testing.virtual`."""

import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


@contextmanager
def virtual_clock() -> Iterator[None]:
    """Stop `time.monotonic`, and move it to the running loop's next timer whenever all tasks wait.

    The clock waits for executor calls and asyncio subprocesses that start in the block, but not for sockets.
    """
    loop = asyncio.get_running_loop()
    real_select = loop._selector.select
    real_run_in_executor = loop.run_in_executor
    real_subprocess_exec = loop.subprocess_exec
    now = time.monotonic()
    in_threads = set()
    children = []

    def run_in_executor(*arguments):
        future = real_run_in_executor(*arguments)
        in_threads.add(future)
        future.add_done_callback(in_threads.discard)
        return future

    async def subprocess_exec(*arguments, **options):
        transport, protocol = await real_subprocess_exec(*arguments, **options)
        children.append(transport)
        return transport, protocol

    def select(timeout):
        nonlocal now
        if timeout is None or in_threads or any(child.get_returncode() is None for child in children):
            return real_select(timeout)
        events = real_select(0)
        if not events:
            now = math.nextafter(now + timeout, math.inf)  # rounding must not stop the clock just before a timer
        return events

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: now)
        patch.setattr(loop, "run_in_executor", run_in_executor)
        patch.setattr(loop, "subprocess_exec", subprocess_exec)
        patch.setattr(loop._selector, "select", select)
        yield
