import asyncio
import threading
from functools import partial

from kairos_core.host.threads import BackgroundWriter
from kairos_sdk.system import event_loop


async def test_a_cancelled_writer_ends_its_running_write_and_then_makes_only_the_newest():
    has_begun, may_finish = threading.Event(), threading.Event()
    writer = BackgroundWriter()
    written = []

    def write_slowly():
        has_begun.set()
        assert may_finish.wait(30)
        written.append("first")

    async def owner():
        async with writer:
            writer.submit(write_slowly)
            await asyncio.Future()

    task = asyncio.create_task(owner())
    await asyncio.to_thread(has_begun.wait)
    for text in ("outdated", "newest"):
        writer.submit(partial(written.append, text))
    for _ in range(2):
        task.cancel()
        await asyncio.sleep(0)
    assert (task.done(), written) == (False, [])
    may_finish.set()
    await asyncio.wait([task])
    assert (task.cancelled(), written) == (True, ["first", "newest"])


def test_threads_that_wait_for_a_slow_disk_hold_up_no_other_work():
    disk = threading.Event()

    async def main():
        writes = [asyncio.to_thread(disk.wait, 30) for _ in range(40)]
        return await asyncio.gather(*writes, asyncio.to_thread(disk.set))

    assert event_loop.run(main()) == [True] * 40 + [None]
