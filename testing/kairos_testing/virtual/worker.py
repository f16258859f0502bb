"""The process behind a `VirtualRunner`. It replaces the operating system, imports Kairos, and forks for each run.

Usage: python -m kairos_testing.virtual.worker REQUESTS ANSWERS, the descriptors of two pipes.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import pickle
import resource
import select
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import FrameType
from typing import Any, NoReturn

from kairos_testing.virtual.system import clocks, files, fsync, processes
from kairos_testing.virtual.system.files import real, real_open
from kairos_testing.virtual.system.installation import install
from kairos_testing.virtual.system.kernel import Thread, kernel

_MEMORY_DISK = "/dev/shm"
_ROOM = 2 << 30
"""Free bytes that the directory in memory must have. In a container it is often tiny."""

_PR_SET_PDEATHSIG = 1
_ENDING_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

_IMPORTED_FIRST = ("http.server", "cryptography.x509.verification", "pydantic", "yaml")
"""Modules that must see the real standard library when they are imported."""

_cpu_time = time.process_time
_set_signal = signal.signal
_prctl = ctypes.CDLL(None).prctl


def main(requests: int, answers: int) -> NoReturn:
    _set_signal(signal.SIGINT, signal.SIG_IGN)  # the runner ends this process
    for number in _ENDING_SIGNALS:
        _set_signal(number, _leave)
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # killed processes keep their files open
    has_room = os.access(_MEMORY_DISK, os.W_OK) and shutil.disk_usage(_MEMORY_DISK).free > _ROOM
    place = tempfile.mkdtemp(prefix="kairos-virtual-", dir=_MEMORY_DISK if has_room else None)
    try:
        code = _prepare()
        with real_open(requests, "rb") as asked, real_open(answers, "wb", buffering=0) as answered:
            while asked.peek():
                answered.write(_in_child(pickle.load(asked), place, code, answers))
    except Exception:
        traceback.print_exc()
    finally:
        _ignore_signals()
        files.remove_tree(place)
        os._exit(1)  # the normal exit would wait for a simulated lock


def _ignore_signals() -> None:
    """Keep a further signal from interrupting the removal of the disks."""
    for number in _ENDING_SIGNALS:
        _set_signal(number, lambda *_: None)  # with SIG_IGN, Python would complain about one that has arrived


def _leave(*_: object) -> NoReturn:
    _ignore_signals()
    sys.exit(1)


def _prepare() -> list[str]:
    """Install the simulation, and import Kairos. Return the paths of code, which every machine may read."""
    freeze = gc.freeze
    elsewhere = [Path(each) for each in sys.path if not each.startswith(sys.prefix)]
    metadata = [str(each) for directory in elsewhere for each in directory.glob("*.dist-info")]
    for name in _IMPORTED_FIRST:
        import_module(name)
    install()
    from kairos_testing.virtual import plugins

    packages = plugins.install()
    from kairos_testing.agents import preload
    from kairos_testing.virtual import programs

    plugins.import_all(packages)
    preload()
    processes.finders.append(programs.find)
    sys.executable = programs.PYTHON
    os.environ["PATH"] = ""  # the scenario must find no real program either
    freeze()
    modules = [sys.modules[name] for name in (*packages, "kairos_testing")]
    own = [each for module in modules for each in getattr(module, "__path__", [module.__file__])]
    return [f"{sys.prefix}/lib/python", f"{sys.base_prefix}/lib/python", *own, *metadata]


def _in_child(request: Any, place: str, code: list[str], answers: int) -> bytes:
    """Return the pickled answer to a request. The child gets fresh modules, and leaks nothing."""
    directory = f"{place}/lab"
    file = f"{place}/answer"
    real.mkdir(directory)
    ended, alive = real.pipe()

    def finish(answer: object) -> NoReturn:
        data = pickle.dumps(answer)
        with real_open(file, "wb") as output:
            output.write(data)
        os._exit(0)

    if not (child := real.fork()):
        try:
            _prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
            files.use(directory, code)
            _watch_time(request.max_standstill, finish)
            finish(_answer(request, directory))
        finally:
            traceback.print_exc()
            os._exit(1)
    real.close(alive)
    status = _wait_for_child(child, ended, answers)
    real.close(ended)
    if request.keep:
        shutil.copytree(directory, request.keep, ignore=_special_files, dirs_exist_ok=True)
    files.remove_tree(directory)
    if status:
        return pickle.dumps(f"its process has exited with {os.waitstatus_to_exitcode(status)}")
    with real_open(file, "rb") as output:
        return bytes(output.read())


def _wait_for_child(child: int, ended: int, answers: int) -> int:
    """Return the child's status, when its pipe `ended` closes. Exit without it if the runner is gone."""
    pipes = select.poll()
    pipes.register(ended, 0)
    pipes.register(answers, 0)
    try:
        if answers in dict(pipes.poll()):
            _leave()
    except SystemExit:
        real.kill(child, signal.SIGKILL)
        real.waitpid(child, 0)
        raise
    status: int = real.waitpid(child, 0)[1]
    return status


def _watch_time(seconds: float, fail: Callable[[str], NoReturn]) -> None:
    """Fail with the running code's stack if the virtual time stands still for these seconds of CPU time."""
    seen = -1.0

    def check(number: int, frame: FrameType | None) -> None:
        nonlocal seen
        if kernel.now == seen:
            if kernel.trace_file:
                kernel.trace_file.flush()
            fail(
                f"{''.join(traceback.format_stack(frame))}"
                f"the virtual time has stood still for {seconds:g} s of CPU time, on {kernel.process.computer.name}. "
                "It passes only while code waits, so add a sleep to this loop"
            )
        seen = kernel.now

    _set_signal(signal.SIGPROF, check)
    signal.setitimer(signal.ITIMER_PROF, seconds, seconds)


def _answer(request: Any, directory: str) -> object:
    """Run a scenario, and return a `Run` or a traceback."""
    from kairos_testing.virtual.lab import VirtualLab
    from kairos_testing.virtual.runs import Run

    outcome: list[object] = []

    def scenario() -> None:
        try:
            function = _import(request.module, request.file, request.name)
            arguments = pickle.loads(request.arguments)
            clocks.seed(request.seed)
            Thread(kernel.process, clocks.collect_garbage)
            result = asyncio.run(function(VirtualLab(), *arguments))
            outcome.append(
                Run(result=result, trace=kernel.digest.hexdigest()[:16], seconds=kernel.now, cpu=_cpu_time())
            )
        except BaseException:
            outcome.append(traceback.format_exc())

    with real_open(f"{directory}/trace", "wb") as trace:
        kernel.trace_file = trace if request.keep else None
        try:
            kernel.run(scenario)
        except RuntimeError:
            outcome.append(traceback.format_exc())
    if stalls := _judge_stalls():
        return stalls + (outcome[0] if isinstance(outcome[0], str) else "")
    return outcome[0]


def _judge_stalls() -> str:
    """Return where Kairos' own code has let an event loop wait for the disk, and warn of other code that has."""
    from kairos_testing.virtual.own_code import is_own_code

    own = [each for each in fsync.stalls if is_own_code(each.files)]
    if others := fsync.report(each for each in fsync.stalls if each not in own):
        # Not a Python warning, which many test suites turn into an error.
        with real_open(2, "w", closefd=False) as stderr:
            stderr.write(f"Warning: a slow disk would stop the agent:\n{others}")
    return fsync.report(own)


def _import(module: str, file: str, name: str) -> Callable[..., Any]:
    """Import a function. A test's module may have a name that only its test runner can find."""
    try:
        found = import_module(module)
    except ImportError:
        found = None
    if found is None or found.__file__ != file:
        spec: Any = spec_from_file_location(module.replace("__main__", "scenario"), file)
        found = sys.modules[spec.name] = module_from_spec(spec)
        spec.loader.exec_module(found)
    function: Callable[..., Any] = getattr(found, name)
    return function


def _special_files(directory: str, names: list[str]) -> list[str]:
    paths = {name: os.path.join(directory, name) for name in names}
    # `shutil` cannot copy the mode of a link with the simulation's `os.stat`.
    kept = (name for name, path in paths.items() if os.path.isfile(path) or os.path.isdir(path))
    return sorted(paths.keys() - {name for name in kept if not os.path.islink(paths[name])})


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
