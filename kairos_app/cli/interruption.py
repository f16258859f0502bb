"""Makes a closed terminal (SIGHUP) and a cancelled pipeline (SIGTERM) end a command as Ctrl-C does."""

from __future__ import annotations

import math
import os
import signal
import sys
import time

REPETITION = 5.0
"""Seconds in which a further signal is ignored, so that it does not interrupt the cleanup. A closed terminal sends
two, and so does timeout(1)."""


def interrupt_on_termination() -> None:
    """Turn SIGHUP and SIGTERM into SIGINT. One that is ignored, as under nohup(1), stays so. Needs the main thread."""
    interruption = _Interruption()
    for number in signal.Signals:
        if number.name in ("SIGHUP", "SIGTERM") and signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, interruption.handle)


class _Interruption:
    def __init__(self) -> None:
        self._terminals = [each.fileno() for each in (sys.stdout, sys.stderr) if each and each.isatty()]
        self._last = -math.inf

    def handle(self, _number: int, _frame: object) -> None:
        if time.monotonic() < self._last + REPETITION:
            return
        self._last = time.monotonic()
        for descriptor in self._terminals:
            if not os.isatty(descriptor):  # it has hung up, so the first message of a cleanup would end that
                os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a script's background job
            raise KeyboardInterrupt
        signal.raise_signal(signal.SIGINT)  # an event loop has its own handler
