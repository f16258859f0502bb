"""Runs the operator's commands on the laptop, keeps a transcript, and notices a command that waits in silence."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count

from kairos_testing.lab import LabError, Process
from kairos_testing.lifecycle.hosts import ENVIRONMENT, Host
from kairos_testing.lifecycle.model import Violation

LONGEST_SILENCE = 30.0
"""Seconds for which a command may wait without saying for what."""

_LOOK = 1.0

HOLDERS_START = 20.0
"""Seconds that the operator gives machines that may hold a newer backup to come online."""

_ONLY_OLDER_BACKUPS = re.compile(
    r"(?P<claim>\S+) (?:has had newer data than any online machine holds:|may have a newer backup on) .*\n"
    r" +The newest that is online, .*: kairos (?P<advice>volume restore .*)"
)
_NO_BACKUP_ONLINE = re.compile(
    r"(?:no online machine has a backup of (\S+), but the copy outside the cluster has one "
    r"|(\S+) may have a backup on ).*\nError: not restored: (?:\1|\2)\. "
)
_ALL_NODES_CORDONED = re.compile(r"every online node is cordoned or tainted\. .*\nError: not restored: [^,\s]+\. ")


@dataclass(frozen=True, slots=True)
class Outcome:
    """A command that has ended, with all its output."""

    line: str
    code: int
    text: str

    def require_success(self) -> str:
        """Return the output. Raises Violation if the command has failed."""
        if self.code:
            raise Violation(f"`{self.line}` failed with {self.code}: {last_line(self.text)}")
        return self.text

    def lacks_only_a_backup(self) -> bool:
        """Return True if the command has failed only at its end, because no online machine has a volume's backup."""
        return _NO_BACKUP_ONLINE.search(self.text) is not None


class Laptops:
    """Provides the laptop for each command. This one has only the laptop from which the test observes the cluster."""

    def __init__(self, observer: Host) -> None:
        self.in_use = observer
        """The laptop of the commands that run now. Between commands it is the observer."""

    async def open(self) -> Host:
        """Return the laptop for a command. Several commands may run at once."""
        return self.in_use

    async def close(self) -> None:
        """Record that a command has ended. May raise Violation."""


class Terminal:
    """The operator's terminal. `report` gets each line of the transcript."""

    def __init__(self, laptop: Host, timeout: float, report: Callable[[str], None]) -> None:
        self._laptop = laptop
        self.laptops = Laptops(laptop)
        self.timeout = timeout
        self._report = report
        self._began = time.monotonic()
        self._numbers = count(1)
        self._is_unattended = False
        self.transcript: list[str] = []
        self.outputs: list[str] = []  # of the commands in the transcript that have ended
        self.environment = dict(ENVIRONMENT)  # of the commands in the transcript

    def note(self, text: str) -> None:
        self.transcript.append(f"{time.monotonic() - self._began:5.0f} s  {text}")
        self._report(self.transcript[-1])

    @contextmanager
    def unattended(self, is_stopped: bool) -> Iterator[None]:
        """Let commands be silent meanwhile, if the laptop is stopped."""
        self._is_unattended = is_stopped
        try:
            yield
        finally:
            self._is_unattended = False

    async def start(self, *words: str, on: Host | None = None) -> tuple[Process, asyncio.Task[Outcome]]:
        """Start `kairos` on the laptop, or `on` a machine.

        The task raises Violation if the command is silent for too long, or does not end.
        """
        line = " ".join(("kairos", *words))
        self.note(f"  {on.name}$ {line}" if on else f"  $ {line}")
        log = f"command-{next(self._numbers):03}"
        if on is None:
            laptop = await self.laptops.open()
            process = await laptop.machine.start("kairos", *words, env=self.environment, log=log)
        else:
            process = await on.machine.start("kairos", *words, log=log)
        return process, asyncio.create_task(self._see_through(line, process, is_on_laptop=on is None))

    async def attempt(self, *words: str, on: Host | None = None) -> Outcome:
        """Run a command that may fail."""
        _, outcome = await self.start(*words, on=on)
        return await outcome

    async def run(self, *words: str) -> str:
        """Run a command that must succeed, and return its output."""
        return (await self.attempt(*words)).require_success()

    async def read(self, *words: str) -> str:
        """Return the standard output of a command that changes nothing, or "". It is left out of the transcript."""
        with suppress(LabError):
            return (await self._laptop.machine.run("kairos", *words, env=ENVIRONMENT, check=False, timeout=60)).stdout
        return ""

    async def _see_through(self, line: str, process: Process, *, is_on_laptop: bool) -> Outcome:
        """Follow a command. If it has given up a machine and finds only older backups of a volume, do as it advises.

        Only the operator can accept older data. The invariants then fail if a live machine has had newer data.
        """
        outcome = await self._follow(line, process)
        if is_on_laptop:
            await self.laptops.close()
        # The machine is removed, and `repair_volumes` restores the volume on a node that it names.
        if outcome.lacks_only_a_backup() or _ALL_NODES_CORDONED.search(outcome.text):
            return Outcome(outcome.line, 0, outcome.text)
        found = _ONLY_OLDER_BACKUPS.search(outcome.text)
        if found is None or not last_line(outcome.text).startswith(f"not restored: {found['claim']}. "):
            return outcome
        await asyncio.sleep(HOLDERS_START)
        outcome = await self.attempt("volume", "restore", found["claim"], "--yes")
        if outcome.code and (found := _ONLY_OLDER_BACKUPS.search(outcome.text)):
            return await self.attempt(*found["advice"].split(), "--yes")
        return outcome

    async def _follow(self, line: str, process: Process) -> Outcome:
        began = spoke = now = time.monotonic()
        gap = _LOOK  # the longest between two looks. A jump of virtual time can come on top of a slow request
        size = 0
        while process.is_running:
            gap = max(gap, time.monotonic() - now)
            now = time.monotonic()
            new_size = process.log.stat().st_size
            if new_size != size or self._is_unattended:
                spoke = now
                size = new_size
                gap = _LOOK
            if now - spoke > LONGEST_SILENCE + gap or now - began > self.timeout:
                await process.kill()
                what = "has not ended" if now - began > self.timeout else f"was silent for {now - spoke:.0f} s"
                raise Violation(f"`{line}` {what}, after: {last_line(process.last_lines())}")
            with suppress(TimeoutError):
                await process.wait(_LOOK)
        outcome = Outcome(line, await process.wait(), process.log.read_text(errors="replace"))
        self.outputs.append(outcome.text)
        if outcome.code:
            self.note(f"    exit {outcome.code}: {last_line(outcome.text)}")
        if "Traceback (most recent call last)" in outcome.text:
            raise Violation(f"`{line}` crashed: {last_line(outcome.text)}")
        return outcome


def last_line(text: str) -> str:
    """Return a command's error, or else its last line."""
    _, has_error, error = text.rpartition("Error: ")
    return " ".join(error.split()) if has_error else text.strip().rpartition("\n")[2].strip()
