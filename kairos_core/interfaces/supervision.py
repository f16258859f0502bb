"""Keeps jobs and their parts running, and collects the parts' reports. Only the official plugins have parts."""

import asyncio
import logging
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar, Protocol

from kairos_core.errors import KairosError
from kairos_core.interfaces.job import Activity, Job, JobHost, Metric
from kairos_core.model import Finding, FindingKind, Severity

logger = logging.getLogger(__name__)

RUN_AGAIN = 5.0
"""Seconds until a failed job or part is restarted, and that it must then run before its error is cleared."""

RELAPSE = 120.0
"""Seconds of running after which a KairosError no longer repeats the last one. Its cause may come and go."""

RELAPSE_OF_BUG = 2 * 3600.0
"""The same for other exceptions. It is long enough for a bug in hourly work."""

JOB_FAILED = FindingKind("job-failed", is_per_machine=True)
_CHECK_FAILED = FindingKind("check-failed", is_per_machine=True)

type Run = Callable[[], Awaitable[object]]


class Part(Protocol):
    """A task of a job. It may also have the methods `examine`, `facts`, `activities` and `metrics` of a `Job`."""

    async def run(self) -> object:
        """Work until cancelled. After a failure, this is called again on the same object, so leave no task behind."""


async def keep_running(name: str, run: Run, errors: dict[str, str], redact: Callable[[str], str]) -> None:
    """Call `run` until it returns. While it keeps failing, `errors` has the reason under `name`.

    If it fails again and again, but only after a while, it must run twice as long before its error is cleared.
    Otherwise, the error would never last long enough for other machines and notifications.
    """
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    probation = RUN_AGAIN
    has_failed = False
    try:
        while True:
            began = loop.time()
            clear_error = loop.call_later(probation, errors.pop, name, None)
            try:
                await run()
                return
            except (Exception, SystemExit, asyncio.CancelledError) as error:  # a plugin's bug must not stop the node
                if task.cancelling() and isinstance(error, asyncio.CancelledError):
                    raise
                cause = _first_cause(error)
                is_known = isinstance(cause, KairosError)
                reason = _reason(name, cause, redact)
                if errors.get(name) != reason:
                    logger.warning("%s", reason, exc_info=not is_known)
                errors[name] = reason
            finally:
                clear_error.cancel()
            if task.cancelling():  # a failed clean-up has hidden the cancellation
                return
            lasted = loop.time() - began
            is_relapse = has_failed and lasted < (RELAPSE if is_known else RELAPSE_OF_BUG)
            probation = max(probation, 2 * lasted) if is_relapse else RUN_AGAIN
            has_failed = True
            await asyncio.sleep(RUN_AGAIN)
    finally:
        errors.pop(name, None)


def _first_cause(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _reason(name: str, error: BaseException, redact: Callable[[str], str]) -> str:
    if not isinstance(error, KairosError):
        return f"the job {name} failed with {redact(repr(error))}; see the agent's log"
    # A job writes its errors for the status. The error of a part may come from any function that it calls.
    return f"the job {name} failed: {error}" if "/" in name else str(error)


def examine_each(providers: Mapping[str, Any], failing: Collection[str] = ()) -> Iterator[Finding]:
    """Yield the findings of plugins or parts, given by name. One that is `failing` cannot say that all is well."""
    for name, provider in providers.items():
        try:
            findings = provider.examine()
        except Exception as error:  # a bug in a plugin must not hide the other findings
            logger.exception("the health checks of the plugin %s failed", name)
            message = f"the plugin's health check failed with {error!r}"
            findings = [Finding(name, Severity.WRONG, message, "see the agent's log", kind=_CHECK_FAILED, subject=name)]
        yield from (each for each in findings if name not in failing or each.verdict is not Severity.OK)


def ask_each[J, T](jobs: Mapping[str, J], ask: Callable[[J], T]) -> Iterator[T]:
    """Yield the answer of each job or part that does not fail."""
    for name, job in jobs.items():
        try:
            yield ask(job)
        except Exception:  # a bug in a plugin must not hide the rest of the status
            logger.exception("the job %s failed to report its state", name)


class Supervisor:
    """Runs the parts of one job in `tasks`, and restarts each one alone. `errors` has those that fail, by JOB/PART."""

    def __init__(self, job: str, host: JobHost, tasks: asyncio.TaskGroup) -> None:
        self.host = host
        self.errors: dict[str, str] = {}
        self._job = job
        self._tasks = tasks
        self._started: set[str] = set()
        self._reporters: dict[str, object] = {}

    def add[P: Part](self, name: str, part: P) -> P:
        """Run a part, and include its reports in the job's, also while it fails. Return the part."""
        self.report(name, part)
        self.start(name, part.run)
        return part

    def add_when(self, name: str, condition: Callable[[], object], create: Callable[[], Part]) -> None:
        """Like `add`, but create the part only once a condition holds. It is checked after each of the `changes`."""
        part: Part | None = None

        async def run() -> None:
            nonlocal part
            if part is None:
                await self.host.wait_until(condition)
                part = create()
                self.report(name, part)
            await part.run()

        self.start(name, run)

    def start(self, name: str, run: Run) -> None:
        """Run a function as a part, unless a part with this name has been started, or the job is stopping."""
        if name not in self._started:
            with suppress(RuntimeError):  # a peer's request may ask for a part while the others are being cancelled
                self._tasks.create_task(self.keep_running(name, run))
            self._started.add(name)

    def has_started(self, name: str) -> bool:
        """Return True if a part with this name has been started."""
        return name in self._started

    async def keep_running(self, name: str, run: Run) -> None:
        """Run a function as a part in the current task, for a caller that decides when it ends."""
        await keep_running(self.full_name(name), run, self.errors, self.host.redact)

    def report(self, name: str, reporter: object) -> None:
        """Include the reports of an object in the job's. They appear in the order of these calls."""
        self._reporters[self.full_name(name)] = reporter

    def reporters(self, method: str) -> dict[str, Any]:
        """Return the objects that have one of the reporting methods of a `Job`, by JOB/PART."""
        return {name: each for name, each in self._reporters.items() if hasattr(each, method)}

    def full_name(self, name: str) -> str:
        """Return JOB/PART."""
        return f"{self._job}/{name}"


class JobWithParts(Job):
    """A job that only starts parts. It runs until all have returned, and its reports are theirs."""

    name: ClassVar[str]
    """The name under which the job is registered."""

    supervisor: Supervisor | None = None
    """None unless the job is running."""

    @abstractmethod
    def start_parts(self, supervisor: Supervisor) -> None:
        """Start the first parts. Further ones can be started for as long as one is running."""

    def start_due_parts(self) -> None:
        """Start the parts that a report needs. A command may ask a new bridge before the job has seen the ledger."""

    async def run(self, host: JobHost) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                self.supervisor = Supervisor(self.name, host, tasks)
                self.start_parts(self.supervisor)
        finally:
            self.supervisor = None

    @property
    def errors(self) -> Mapping[str, str]:
        """The last error of each failing part, by JOB/PART."""
        return self.supervisor.errors if self.supervisor else {}

    def examine(self) -> Sequence[Finding]:
        return tuple(examine_each(self._reporters("examine"), self.errors))

    def facts(self) -> Mapping[str, str]:
        answers = ask_each(self._reporters("facts"), lambda part: part.facts())
        return {label: text for each in answers for label, text in each.items()}

    def activities(self) -> Sequence[Activity]:
        answers = ask_each(self._reporters("activities"), lambda part: part.activities())
        return tuple(activity for each in answers for activity in each)

    def metrics(self) -> Sequence[Metric]:
        answers = ask_each(self._reporters("metrics"), lambda part: part.metrics())
        return tuple(metric for each in answers for metric in each)

    def _reporters(self, method: str) -> Mapping[str, Any]:
        if self.supervisor is None:
            return {}
        self.start_due_parts()
        return self.supervisor.reporters(method)
