"""One virtual worker for all scenarios of a test process. Its start costs as much CPU time as a short scenario.

The worker keeps the `sys.path` and the standard error of its start. A test that changes them needs a worker of its own,
which `kairos_testing.virtual.run` starts.
"""

import atexit
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

from kairos_testing.virtual import Run, VirtualRunner


@cache
def shared_runner() -> VirtualRunner:
    """Return this process' runner. Its worker forks for each scenario, so none sees what another has done."""
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(VirtualRunner())


def run[T](scenario: Callable[..., Awaitable[T]], *arguments: Any, seed: int = 1, keep: Path | None = None) -> Run[T]:
    """Run one scenario with the shared runner."""
    return shared_runner().run(scenario, *arguments, seed=seed, keep=keep)
