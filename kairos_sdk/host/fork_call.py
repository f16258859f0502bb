"""Runs a function in a forked child process, so that its imports and memory do not stay in the parent process."""

from __future__ import annotations

import os
import pickle
import sys
import traceback
from collections.abc import Callable
from typing import Any, cast

from kairos_core.errors import KairosError


class ForkCall[T]:
    """A function call in a child process. The constructor starts it, and `result` waits for it.

    The child is a fork, so create it before any thread or event loop. The result or exception is pickled and returned
    over a private pipe. On other systems than Linux, or if the fork fails, `result` calls the function in this process.
    """

    _child: int | None = None
    _reading: int

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        if sys.platform != "linux":
            return
        for stream in (sys.stdout, sys.stderr):
            stream.flush()  # otherwise the child would write the buffered output again
        reading, writing = os.pipe()
        try:
            self._child = os.fork()
        except OSError:  # a limit on processes or memory
            os.close(reading)
            os.close(writing)
            return
        if self._child == 0:
            os.close(reading)
            _run_child(work, writing)
        os.close(writing)
        self._reading = reading

    def result(self) -> T:
        """Return the result of the function, or raise its exception. Call this once."""
        if self._child is None:
            return self._work()
        with open(self._reading, "rb") as pipe:
            answer = pipe.read()
        _, status = os.waitpid(self._child, 0)
        if not answer:
            code = os.waitstatus_to_exitcode(status)
            how = f"killed by signal {-code}" if code < 0 else f"exit code {code}"
            raise KairosError(
                f"a child process returned no result ({how}). Check the kernel log (dmesg) and try again."
            )
        # Written by our own child: an attacker who can change it can also change this process.
        is_error, value = pickle.loads(answer)  # noqa: S301
        if is_error:
            raise value
        return cast("T", value)


def _run_child(work: Callable[[], Any], writing: int) -> None:
    """Run the function, write the result and exit immediately, without the parent's `finally` or `atexit` code."""
    code = 1
    try:
        answer = _outcome(work)
        with open(writing, "wb") as pipe:
            pipe.write(answer)
        code = 0
    except KeyboardInterrupt:
        pass  # the parent was interrupted too, and reports it
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


def _outcome(work: Callable[[], Any]) -> bytes:
    try:
        return pickle.dumps((False, work()))
    except Exception as error:
        if not isinstance(error, KairosError):
            error.add_note("".join(traceback.format_exception(error)))  # the child's traceback
        return pickle.dumps((True, error))
