"""Heavy work waits for memory, shares it with other work, and tells a kill for memory from other failures."""

import asyncio
import signal
from asyncio.subprocess import PIPE
from types import SimpleNamespace

import pytest

from kairos_sdk.host import heavy_work
from kairos_sdk.host.heavy_work import HeavyWork, OutOfMemoryError

MB = 1_000_000


@pytest.fixture
def kernel(monkeypatch):
    kernel = SimpleNamespace(available=250 * MB, kills=4, allocated=0)
    monkeypatch.setattr(heavy_work, "available_memory", lambda: kernel.available)
    monkeypatch.setattr(heavy_work, "oom_kills", lambda: kernel.kills)
    monkeypatch.setattr(heavy_work, "allocated_memory", lambda pid: kernel.allocated)
    monkeypatch.setattr(heavy_work, "POLL_INTERVAL", 0)
    return kernel


async def attempt(size):
    async with HeavyWork("the restore", size * MB, "pi-2").reserve(0):
        pass


async def test_work_says_that_it_waits_and_starts_when_memory_is_freed(kernel):
    kernel.available = 80 * MB
    work = HeavyWork("the backup", 150 * MB)
    said = []

    def free_memory():
        said.append(work.waiting)
        kernel.available = 150 * MB

    asyncio.get_running_loop().call_soon(free_memory)
    async with work.reserve():
        assert said == ["waiting for memory: 80.0 MB available, 150.0 MB needed"]
        assert not work.waiting


async def test_the_wait_ends_in_an_error_with_the_sizes(kernel):
    with pytest.raises(OutOfMemoryError, match=r"pi-2 has too little memory for the restore: 250\.0 MB .* Stop or"):
        await attempt(251)


async def test_work_starts_where_the_available_memory_is_unknown(kernel):
    kernel.available = None
    work = HeavyWork("the backup", 1 << 50)
    async with work.reserve(0):
        assert not work.waiting


async def test_reserved_memory_counts_once_before_and_after_it_is_allocated(kernel):
    work = HeavyWork("the backup", 150 * MB)
    async with work.reserve(), work.process("cat", stdin=PIPE):
        for kernel.allocated in (0, 120 * MB):
            kernel.available = 250 * MB - kernel.allocated
            await attempt(100)
            with pytest.raises(OutOfMemoryError, match=r"100\.0 MB available.* while the backup runs"):
                await attempt(101)


async def test_cancelled_work_gives_its_memory_to_the_next(kernel):
    async def run(has_started):
        async with HeavyWork("the backup", 150 * MB).reserve():
            has_started.set()
            await asyncio.Event().wait()

    events = [asyncio.Event(), asyncio.Event()]
    first, second = (asyncio.create_task(run(each)) for each in events)
    await events[0].wait()
    assert not events[1].is_set()
    first.cancel()
    await events[1].wait()
    second.cancel()
    await asyncio.wait([first, second])
    await attempt(250)


async def test_a_program_is_the_first_victim():
    script = "read line; cat /proc/self/oom_score_adj"
    async with HeavyWork("the backup", 0).process("sh", "-c", script, stdin=PIPE, stdout=PIPE) as process:
        assert await process.communicate(b"\n") == (b"1000\n", None)


async def end_program(kernel, number, kills):
    async with HeavyWork("the backup", 0, "pi-2").process("cat", stdin=PIPE) as process:
        kernel.kills += kills
        process.send_signal(number)
        return await process.wait()


async def test_only_a_kill_by_the_kernel_is_reported_as_out_of_memory(kernel):
    with pytest.raises(OutOfMemoryError, match="pi-2 ran out of memory, so the kernel killed the backup"):
        await end_program(kernel, signal.SIGKILL, kills=1)
    assert await end_program(kernel, signal.SIGKILL, kills=0) == -signal.SIGKILL
    assert await end_program(kernel, signal.SIGTERM, kills=1) == -signal.SIGTERM
