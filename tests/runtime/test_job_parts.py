"""Each part of a job is restarted and reported alone."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from kairos_core import Finding, Metric, NetworkError, Severity
from kairos_core.interfaces.supervision import RELAPSE, RELAPSE_OF_BUG, RUN_AGAIN, JobWithParts, Supervisor
from kairos_core.runtime.jobs import JobRunner
from kairos_testing.jobs import FakeJobHost

GOOD = Finding("wind", Severity.OK, "calm")
BAD = Finding("wind", Severity.WRONG, "the mast is broken", code="mast-broken")


class Weather(JobWithParts):
    name = "weather"

    def __init__(self, **parts):
        self._parts = parts

    def start_parts(self, supervisor):
        for name, part in self._parts.items():
            supervisor.add(name, part)


class Sensor:
    """Raises `error` after `seconds` of each run."""

    def __init__(self, error=None, seconds=0.0):
        self.error = error
        self.seconds = seconds
        self.runs = 0

    async def run(self):
        self.runs += 1
        await asyncio.sleep(self.seconds)
        if self.error:
            raise self.error
        await asyncio.Future()

    def examine(self):
        return [GOOD, BAD]


@pytest.fixture
async def pass_time(monkeypatch):
    """Return a function that moves the event loop's clock forward, in steps."""
    loop = asyncio.get_running_loop()
    real = loop.time
    skipped = 0.0
    monkeypatch.setattr(loop, "time", lambda: real() + skipped)

    async def skip(seconds, step=1.0):
        nonlocal skipped
        for _ in range(round(seconds / step)):
            skipped += step
            for _ in range(5):
                await asyncio.sleep(0)

    return skip


@asynccontextmanager
async def on_node(job):
    runner = JobRunner({job.name: job}, FakeJobHost(Path()))
    task = asyncio.create_task(runner.run())
    try:
        yield runner
    finally:
        task.cancel()
        await asyncio.wait({task})


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (KeyError(1), "the job weather/wind failed with KeyError(1); see the agent's log"),
        (ExceptionGroup("", [NetworkError("no way")]), "the job weather/wind failed: no way"),
        (asyncio.CancelledError(), "the job weather/wind failed with CancelledError(); see the agent's log"),
    ],
)
async def test_a_failed_part_is_reported_and_restarts_alone(pass_time, error, reason):
    wind, rain = Sensor(error), Sensor()
    async with on_node(Weather(wind=wind, rain=rain)) as runner:
        await pass_time(4 * RUN_AGAIN)
        assert runner.errors == {"weather/wind": reason}
        assert wind.runs > 2
        wind.error = None
        await pass_time(3 * RUN_AGAIN)
        assert (runner.errors, rain.runs) == ({}, 1)


async def test_a_failed_part_keeps_its_problems_but_does_not_say_that_all_is_well(pass_time):
    job = Weather(wind=Sensor(KeyError()))
    async with on_node(job):
        await pass_time(2 * RUN_AGAIN)
        assert job.examine() == (BAD,)


@pytest.mark.parametrize(("error", "seconds"), [(NetworkError("no way"), RELAPSE / 2), (KeyError(), 3600)])
async def test_a_part_that_always_fails_after_a_while_is_reported_without_a_gap(pass_time, error, seconds):
    wind = Sensor(error, seconds)
    step = seconds / 20
    async with on_node(Weather(wind=wind)) as runner:
        await pass_time(2.5 * seconds, step)
        for _ in range(60):
            await pass_time(step, step)
            assert list(runner.errors) == ["weather/wind"]
        wind.error = None
        await pass_time(3 * seconds, step)
        assert not runner.errors


@pytest.mark.parametrize(
    ("error", "seconds"), [(NetworkError("no way"), 2 * RELAPSE), (KeyError(), 2 * RELAPSE_OF_BUG)]
)
async def test_a_rare_failure_is_reported_only_briefly(pass_time, error, seconds):
    wind = Sensor(error, seconds)
    async with on_node(Weather(wind=wind)) as runner:
        await pass_time(2.5 * seconds, seconds / 20)
        assert (wind.runs, runner.errors) == (3, {})


async def test_the_exception_of_a_part_shows_no_secret(pass_time):
    async with on_node(Weather(wind=Sensor(ValueError("https://owner:s3cr3t@example.com/")))) as runner:
        await pass_time(RUN_AGAIN)
        assert "s3cr3t" not in runner.errors["weather/wind"]


async def test_a_part_that_cannot_report_does_not_hide_the_others(pass_time):
    class Broken(Sensor):
        examine = facts = metrics = None

    class Thermometer(Sensor):
        def facts(self):
            return {"temperature": "21 °C"}

        def metrics(self):
            return [Metric("celsius", "Temperature", 21)]

    job = Weather(wind=Broken(), heat=Thermometer())
    async with on_node(job):
        await pass_time(RUN_AGAIN)
        failure, *others = job.examine()
        assert (failure.code, failure.subject, others) == ("check-failed", "weather/wind", [GOOD, BAD])
        assert job.facts() == {"temperature": "21 °C"}
        assert [each.name for each in job.metrics()] == ["celsius"]


async def test_a_part_is_created_once_and_only_when_it_is_needed(pass_time):
    job = Weather(rain=Sensor())
    created = []

    def create():
        created.append(Sensor(KeyError()))
        return created[-1]

    async with on_node(job):
        await pass_time(RUN_AGAIN)
        host = job.supervisor.host
        job.supervisor.add_when("wind", lambda: host.is_needed, create)
        await pass_time(RUN_AGAIN)
        assert not created
        host.is_needed = True
        host.wake()
        await pass_time(3 * RUN_AGAIN)
        [wind] = created
        assert wind.runs > 1


async def test_a_part_that_a_request_needs_while_the_job_stops_is_not_run(tmp_path):
    ran = asyncio.Event()

    async def run():
        ran.set()

    async with asyncio.TaskGroup() as tasks:
        supervisor = Supervisor("job", FakeJobHost(tmp_path), tasks)
    supervisor.start("late", run)
    await asyncio.sleep(0)
    assert not ran.is_set()
