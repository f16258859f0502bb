"""The agent is the kernel's last victim, and the programs that it starts are not.

Lowering a score below 0 needs a capability that containers lack, so these tests move the whole scale up.
"""

import subprocess
import sys
import textwrap

PRELUDE = """
import asyncio, os, subprocess, sys
from pathlib import Path
from kairos_sdk.host import oom_score
from kairos_sdk.host.oom_score import default_oom_score, protect_from_oom

oom_score.DEFAULT = 900
oom_score.LAST_VICTIM = 700
own = Path("/proc/self/oom_score_adj")
own.write_text("900")
GRANDCHILD = ("/bin/sh", "-c", "cat /proc/self/oom_score_adj & wait")

def show():
    print(own.read_text(), flush=True)
"""


def scores(script):
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(script)]
    return list(map(int, subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout.split()))


def test_programs_that_start_together_get_the_default_score_and_the_agent_stays_protected():
    script = """
        from kairos_sdk.host.processes import child_process

        async def run():
            async with child_process(*GRANDCHILD) as process:
                await process.wait()

        async def main():
            await asyncio.gather(run(), run(), run())

        protect_from_oom()
        asyncio.run(main())
        show()
    """
    assert scores(script) == [900, 900, 900, 700]


def test_a_supervised_service_gets_the_default_score():
    script = """
        from kairos_sdk.host.linux import spawn_in_session

        protect_from_oom()
        os.waitpid(spawn_in_session(GRANDCHILD, os.environ, os.dup(1)), 0)
        show()
    """
    assert scores(script) == [900, 700]


def test_the_protection_returns_when_the_last_of_overlapping_starts_ends():
    script = """
        protect_from_oom()
        first, second = default_oom_score(), default_oom_score()
        first.__enter__()
        second.__enter__()
        first.__exit__(None, None, None)
        show()
        second.__exit__(None, None, None)
        show()
    """
    assert scores(script) == [900, 700]


def test_a_chosen_score_stays_and_is_inherited_only_if_it_is_no_protection():
    script = """
        for chosen in ("800", "950"):
            own.write_text(chosen)
            protect_from_oom()
            with default_oom_score():
                subprocess.run(GRANDCHILD)
            show()
    """
    assert scores(script) == [900, 800, 950, 950]


def test_a_score_that_the_kernel_refuses_is_no_error():
    assert scores("oom_score.LAST_VICTIM = -5000; protect_from_oom(); show()") == [900]


def test_another_process_can_be_protected():
    script = """
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            protect_from_oom(child.pid)
            print(Path(f"/proc/{child.pid}/oom_score_adj").read_text())
    """
    assert scores(script) == [700]
