"""Unpacks and tests an archive of Kairos in a child process. Unlike a thread, that can be stopped if it hangs."""

from __future__ import annotations

import signal
import sys
from pathlib import Path
from subprocess import DEVNULL, PIPE

from kairos_app.install.upgrades import AgentVersions
from kairos_core import KairosError
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.heavy_work import HeavyWork

MEMORY = 100_000_000
"""Bytes of memory for the child and the new version's self-test, which loads all plugins."""

CLEAN_UP = 3.0
"""Seconds in which a stopped child may delete its temporary files."""


def new_work() -> HeavyWork:
    """Return the work of one call of `unpack`."""
    return HeavyWork("the test of the new version", MEMORY)


async def unpack(archive: Path, build: str, work: HeavyWork | None = None) -> None:
    """Run `AgentVersions.unpack`. No process outlives this call, also if it is cancelled. Raises OperationError."""
    command = (sys.executable, "-P", "-m", __name__, str(archive), build)
    work = work or new_work()
    with disk_errors("start Python"):
        async with (
            work.reserve(),
            work.process(*command, group=True, grace=CLEAN_UP, stdin=DEVNULL, stdout=PIPE) as child,
        ):
            output, _ = await child.communicate()
    if child.returncode:
        work.raise_if_killed()  # the self-test is a process of its own
        reason = output.decode(errors="replace").strip()
        raise OperationError(reason or f"the process that unpacks the archive exited with {child.returncode}")


def _main(archive: str, build: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        with disk_errors("write the change to the disk"):
            AgentVersions().unpack(Path(archive), build)
    except KairosError as error:
        sys.stdout.write(str(error))
        sys.exit(1)


if __name__ == "__main__":
    _main(*sys.argv[1:])
