"""The program of the service `kairos-trial`, which undoes a change that the agent does not confirm.

It runs the version of Kairos that began the trial, and reads no settings, so the change cannot break it.
"""

from __future__ import annotations

import logging
import signal
import sys
import time
from pathlib import Path

from kairos_app.install.init_system import Init, find_init
from kairos_app.install.trial import TIMEOUT, Countdown, Trial, TrialStep
from kairos_core.errors import ServiceError

logger = logging.getLogger(__name__)

POLL = 0.5


def watch(trial: Trial, agent: Init, timeout: float = TIMEOUT) -> None:
    """Wait until a change to the agent is confirmed or fails. On failure, roll back and restart. Raises OSError."""
    countdown = Countdown(trial, timeout)
    while trial.is_open and trial.step in (None, TrialStep.PENDING):
        if countdown.is_over():
            trial.reject()
        time.sleep(POLL)
    if trial.step is TrialStep.FAILED:
        logger.warning("undoing the change to the agent, because it failed: %s", trial.reason)
        trial.restore()
        try:
            agent.start(afresh=True)
        except ServiceError as error:  # the init system keeps trying
            logger.warning("%s", error)
        trial.mark_undone()


def main() -> None:
    """Watch the trial in the state directory that the command line names."""
    watch(Trial(Path(sys.argv[1])), find_init(Path("/"), must_run=True))
    signal.pause()  # the agent removes this service; if it exited, the init system would start it again


if __name__ == "__main__":
    main()
