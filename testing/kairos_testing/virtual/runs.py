"""Runs a scenario in virtual time. That needs an interpreter of its own, which `worker` is."""

from __future__ import annotations

import inspect
import os
import pickle
import site
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Self

from kairos_testing.isolation import ISOLATED
from kairos_testing.lab.namespaces import LabError

TESTED_PYTHONS = ((3, 15),)
"""The simulation uses private names of the standard library, so each minor version needs a test."""

MAX_STANDSTILL = 30.0
"""Seconds of CPU time in which the virtual time must advance. Otherwise the run fails, as it would never end."""

_INHERITED = ("LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE", "PYTHONHOME", "PYTHONPYCACHEPREFIX", "TMPDIR")
"""The variables that say where the worker finds and keeps its files. Any other could change a run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run[T]:
    """The end of a scenario. Two runs with the same `trace` had the same events at the same virtual times."""

    result: T
    trace: str
    seconds: float  # virtual ones
    cpu: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The scenario that a worker is to run. The worker imports it, and unpickles `arguments`, in the simulation."""

    module: str
    file: str
    name: str
    arguments: bytes
    seed: int
    keep: str
    max_standstill: float


class VirtualRunner:
    """Runs scenarios one after the other, and imports Kairos only once for all. Use it in a `with` statement.

    Raises LabError on a system where the simulation cannot run.
    """

    def __enter__(self) -> Self:
        _check_requirements()
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _start(self) -> None:
        self._has_stopped = False
        requests, self._requests = _pipe("wb")
        answers, self._answers = _pipe("rb")
        command = [sys.executable, "-m", "kairos_testing.virtual.worker", str(requests), str(answers)]
        try:
            self._worker = subprocess.Popen(
                command, env=_environment(), umask=0o022, stdin=subprocess.DEVNULL, pass_fds=(requests, answers)
            )
        finally:
            os.close(requests)
            os.close(answers)

    def _stop(self) -> None:
        self._has_stopped = True
        self._worker.terminate()
        # The worker also ends when its pipes close. Python drops the signal's exception if it arrives during a fork.
        self._answers.close()
        with suppress(BrokenPipeError):  # a request may be half written
            self._requests.close()
        self._worker.wait()

    def run[T](
        self, scenario: Callable[..., Awaitable[T]], *arguments: Any, seed: int = 1, keep: Path | None = None
    ) -> Run[T]:
        """Run `await scenario(lab, *arguments)` with a new `VirtualLab`. Raises LabError with any traceback.

        `scenario` must be a function at the top level of a module. Its arguments and result are pickled. `seed` fixes
        all delays and keys. `keep` is a new directory for the machines' disks and logs, and the trace.
        """
        request = Request(
            module=scenario.__module__,
            file=inspect.getfile(scenario),
            name=scenario.__name__,
            arguments=pickle.dumps(arguments),
            seed=seed,
            keep=str(keep.absolute()) if keep else "",
            max_standstill=MAX_STANDSTILL,
        )
        if self._has_stopped:
            self._start()
        try:
            pickle.dump(request, self._requests)
            self._requests.flush()
            answer: Run[T] | str = pickle.load(self._answers)
        except EOFError, BrokenPipeError:
            code = self._worker.wait()
            self._stop()
            raise LabError(f"the simulation has exited with {code}") from None
        except BaseException:  # Ctrl-C or a test's timeout: the next scenario must not get this one's answer
            self._stop()
            raise
        if isinstance(answer, str):
            raise LabError(f"{scenario.__name__} has failed with the seed {seed}:\n{answer}")
        return answer


def run[T](scenario: Callable[..., Awaitable[T]], *arguments: Any, seed: int = 1, keep: Path | None = None) -> Run[T]:
    """Run one scenario, as `VirtualRunner.run` does."""
    with VirtualRunner() as runner:
        return runner.run(scenario, *arguments, seed=seed, keep=keep)


def _environment() -> dict[str, str]:
    inherited = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    fixed = {
        "HOME": "/nonexistent",
        "LANG": "C.UTF-8",
        "PYTHONHASHSEED": "0",  # fixes the order of sets of strings
        "PYTHONPATH": os.pathsep.join(sys.path),
        "PYTHONUSERBASE": site.getuserbase(),
        "TZ": "UTC",
    }
    return inherited | fixed | ISOLATED


def _pipe(mode: str) -> tuple[int, Any]:
    """Return the worker's end of a new pipe, and our end as a file."""
    reading, writing = os.pipe()
    if mode == "wb":
        return reading, open(writing, mode)
    return writing, open(reading, mode)


def _check_requirements() -> None:
    if sys.platform != "linux":
        raise LabError("the virtual lab needs Linux")
    if sys.version_info[:2] not in TESTED_PYTHONS:
        tested = ", ".join(f"{major}.{minor}" for major, minor in TESTED_PYTHONS)
        raise LabError(f"the virtual lab was not tested with Python {sys.version.split()[0]}. Use one of: {tested}")
    if find_spec("greenlet") is None:
        raise LabError("the virtual lab needs the package greenlet. Install the test kit with its extra `virtual`")
