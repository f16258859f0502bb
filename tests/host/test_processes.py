"""A child process ends with its block, whenever and however often the caller is cancelled."""

import asyncio
import os
import select
import signal
import subprocess
import sys
from subprocess import PIPE

import pytest

from kairos_core.host.threads import uninterrupted
from kairos_sdk.host.processes import child_process, run_process

DEADLINE = 30
STUBBORN = "trap '' TERM; echo ready; exec sleep 100"


async def test_cancelling_the_start_kills_the_grandchildren_too(monkeypatch):
    create, is_running, may_return = asyncio.create_subprocess_exec, asyncio.Event(), asyncio.Event()
    reader, writer = os.pipe()

    async def slow_start(*command, **options):
        process = await create(*command, **options)
        os.close(writer)
        await process.stdout.readline()
        is_running.set()
        await may_return.wait()
        return process

    async def run():
        script = f"({STUBBORN}) & wait"
        async with child_process("sh", "-c", script, group=True, grace=DEADLINE, stdout=PIPE, pass_fds=[writer]):
            pytest.fail("the block of a cancelled caller ran")

    monkeypatch.setattr(asyncio, "create_subprocess_exec", slow_start)
    task = asyncio.create_task(run())
    await is_running.wait()
    for _ in range(3):
        task.cancel()
        await asyncio.sleep(0)
    may_return.set()
    await asyncio.wait([task])
    with open(reader, "rb") as pipe:
        assert select.select([pipe], [], [], DEADLINE)[0], "the grandchild still holds the pipe"
    assert task.cancelled()


@pytest.mark.parametrize("group", [False, True])
async def test_a_child_that_ignores_sigterm_is_killed_and_reaped_under_repeated_cancellation(group):
    started = asyncio.Future()

    async def run():
        async with child_process("sh", "-c", STUBBORN, group=group, grace=0.05, stdout=PIPE) as process:
            await process.stdout.readline()
            started.set_result(process)
            await process.wait()

    task = asyncio.create_task(run())
    process = await started
    while task.cancel():  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert task.cancelled()
    assert process.returncode == -signal.SIGKILL


EXITS_EARLY = """
import asyncio, sys
from kairos_sdk.host.processes import child_process

async def run():
    async with child_process("sleep", "100", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE) as process:
        await process.wait()

async def main(iterations):
    task = asyncio.create_task(run())
    for _ in range(iterations):
        await asyncio.sleep(0)
        if sys.argv[1] == "cancel":
            task.cancel()

for iterations in range(12):
    asyncio.run(main(iterations))
"""


@pytest.mark.parametrize("caller", ["leave", "cancel"])
def test_a_program_that_exits_while_it_starts_a_child_neither_hangs_nor_leaves_the_child(caller):
    # Each child inherits stderr, so this returns only when all of them have ended.
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", EXITS_EARLY, caller]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=True)
    assert "unclosed transport <_UnixSubprocessTransport" not in done.stderr


async def test_a_child_may_write_more_than_a_pipe_holds_while_it_cleans_up():
    script = "trap 'head -c 1000000 /dev/zero; exit 7' USR1; echo ready; while :; do sleep 0.05; done"
    async with child_process("sh", "-c", script, grace=DEADLINE, stop=signal.SIGUSR1, stdout=PIPE) as process:
        await process.stdout.readline()
    assert process.returncode == 7


async def test_a_grandchild_that_holds_a_pipe_does_not_delay_the_end():
    script = "exec 3<&0; cat <&3 & echo ready; wait"
    async with asyncio.timeout(DEADLINE), child_process("sh", "-c", script, stdin=PIPE, stdout=PIPE) as process:
        await process.stdout.readline()
    assert process.returncode == -signal.SIGKILL


async def test_a_missing_program_raises_oserror(tmp_path):
    with pytest.raises(FileNotFoundError):
        async with child_process(tmp_path / "missing"):
            pytest.fail("the block ran")


async def test_uninterrupted_work_returns_its_result_or_raises_its_error():
    assert await uninterrupted(asyncio.to_thread(int, "7")) == 7
    with pytest.raises(ValueError, match="seven"):
        await uninterrupted(asyncio.to_thread(int, "seven"))


async def test_a_program_gets_its_input_and_only_the_start_of_its_output_is_kept():
    result = await run_process("sh", "-c", "cat; echo no >&2; exit 3", stdin=[b"x" * 100_000] * 9, timeout=60, limit=4)
    assert result == (3, "xxxx", "no\n")


async def test_a_timeout_quotes_no_argument():
    with pytest.raises(TimeoutError) as caught:
        await run_process("sh", "-c", "exec sleep 60 # hunter2", timeout=0.01)
    assert "hunter2" not in repr(caught.value)
