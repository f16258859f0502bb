import asyncio
from dataclasses import replace

import pytest

from kairos_core import Finding, SecretStr, Severity
from kairos_core.cluster.local_state import Restore
from kairos_core.errors import EngineError
from kairos_core.model import Address, EngineState, EngineStatus, Join, NodePlan, PodNetworks, Role
from kairos_core.runtime import engines as engines_module
from kairos_core.runtime.engines import EngineRunner
from kairos_testing.engines import PLAN, FakeCluster, FakeEngine


class FailingEngine(FakeEngine):
    """Fails its next calls."""

    def __init__(self, *failures: Exception, **fake) -> None:
        super().__init__(**fake)
        self.failures = list(failures)
        self.status_failure: Exception | None = None

    async def apply(self, plan: NodePlan) -> None:
        if self.failures:
            raise self.failures.pop(0)
        await super().apply(plan)

    async def status(self) -> EngineStatus:
        if self.status_failure:
            raise self.status_failure
        return await super().status()


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    for name in ("LOOK_STARTING", "LOOK_RUNNING", "LOOK_APPLYING", "APPLY_AGAIN"):
        monkeypatch.setattr(engines_module, name, 0.002)


@pytest.fixture
async def run():
    """Return a function that runs an engine, and returns its runner and the statuses that it reports."""
    tasks = []

    def start(engine: FakeEngine):
        reported, changed = [], asyncio.Event()
        runner = EngineRunner(engine, lambda: (reported.append(runner.status), changed.set()))
        tasks.append(asyncio.create_task(runner.run()))

        async def until(state: EngineState) -> None:
            async with asyncio.timeout(5):
                while runner.status.state is not state:
                    changed.clear()
                    await changed.wait()

        return runner, reported, until

    yield start
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_kubernetes_is_not_started_before_it_has_a_configuration(run):
    engine = FakeEngine()
    runner, reported, _ = run(engine)
    await asyncio.sleep(0.01)
    assert (engine.plans, reported) == ([], [])
    assert runner.status.state is EngineState.ABSENT


async def test_an_expected_plan_is_prepared_once_and_a_failure_of_that_does_not_hinder_the_start(run):
    engine, prepared = FakeEngine(), asyncio.Queue()

    async def prepare(plan):
        prepared.put_nowait(plan)
        raise EngineError("no download")

    engine.prepare = prepare
    runner, reported, until = run(engine)
    runner.expect(PLAN)
    assert await asyncio.wait_for(prepared.get(), 5) == PLAN
    assert (engine.plans, reported) == ([], [])
    runner.expect(PLAN)
    runner.follow(PLAN)
    await until(EngineState.READY)
    assert prepared.empty()


async def test_an_unchanged_kubernetes_configuration_is_applied_only_once(run):
    engine = FakeEngine(delay=3)
    runner, reported, until = run(engine)
    runner.follow(PLAN)
    runner.follow(replace(PLAN))
    await until(EngineState.READY)
    await asyncio.sleep(0.01)
    assert engine.plans == [PLAN]
    assert [status.state for status in reported] == [EngineState.STARTING, EngineState.READY]


async def test_a_new_kubernetes_configuration_is_applied_immediately(run, monkeypatch):
    monkeypatch.setattr(engines_module, "LOOK_RUNNING", 60.0)
    engine = FakeEngine()
    runner, _, until = run(engine)
    runner.follow(PLAN)
    await until(EngineState.READY)
    other = replace(PLAN, tls_names=("edge.example",))
    runner.follow(other)
    async with asyncio.timeout(5):
        while engine.plans[-1] != other:  # noqa: ASYNC110
            await asyncio.sleep(0)
    assert engine.plans == [PLAN, other]


@pytest.mark.parametrize("failure", [EngineError("k3s cannot be downloaded"), OSError(28, "No space left on device")])
async def test_a_failure_to_apply_the_kubernetes_configuration_is_reported_and_retried(run, failure):
    engine = FailingEngine(failure, failure)
    runner, reported, until = run(engine)
    runner.follow(PLAN)
    await until(EngineState.READY)
    assert [status.state for status in reported] == [EngineState.FAILED, EngineState.READY]
    assert str(failure).split("]")[-1].strip() in reported[0].message
    assert engine.plans == [PLAN]


async def test_a_new_kubernetes_configuration_interrupts_the_retry_delay(run, monkeypatch):
    monkeypatch.setattr(engines_module, "APPLY_AGAIN", 60.0)
    engine = FailingEngine(EngineError("not with this plan"))
    runner, _, until = run(engine)
    runner.follow(PLAN)
    await until(EngineState.FAILED)
    runner.follow(replace(PLAN, tls_names=("edge.example",)))
    await until(EngineState.READY)


async def test_an_engine_failure_and_its_recovery_are_reported(run):
    engine = FailingEngine()
    runner, reported, until = run(engine)
    runner.follow(PLAN)
    await until(EngineState.READY)
    engine.status_failure = RuntimeError("a mistake of the plugin")
    await until(EngineState.FAILED)
    assert "a mistake of the plugin" in reported[-1].message
    engine.status_failure = None
    await until(EngineState.READY)


async def test_a_wrong_join_token_is_reported_with_the_engines_reason(run):
    engine = FakeEngine(FakeCluster(token="right"))
    runner, _, until = run(engine)
    join = Join("https://10.1.0.1:6443", SecretStr("wrong"))
    runner.follow(replace(PLAN, role=Role.WORKER, join=join, cluster_token=None))
    await until(EngineState.FAILED)
    assert "401 Unauthorized" in runner.status.message


async def test_an_engine_that_is_no_longer_needed_is_removed_once(run):
    engine = FakeEngine()
    runner, reported, until = run(engine)
    runner.follow(PLAN)
    await until(EngineState.READY)
    runner.dismiss()
    runner.dismiss()
    await until(EngineState.ABSENT)
    assert runner.is_dismissed
    assert engine.removals == 1
    before = len(reported)
    await asyncio.sleep(0.02)
    assert len(reported) == before
    runner.follow(PLAN)
    assert not runner.is_dismissed
    await until(EngineState.READY)


async def test_the_agent_expects_kubernetes_to_keep_running_until_its_removal_is_requested(run):
    fresh, _, _ = run(FakeEngine())
    before = FakeEngine()
    await before.apply(PLAN)
    there, _, until = run(before)
    await asyncio.sleep(0)
    assert not fresh.outlives_agent
    assert there.outlives_agent, "before anything is planned"
    for runner in (fresh, there):
        runner.follow(PLAN)
        assert runner.outlives_agent
        runner.dismiss()
        assert not runner.outlives_agent
    await until(EngineState.ABSENT)


async def test_a_failed_removal_is_reported_and_retried(run):
    class Stubborn(FakeEngine):
        async def remove(self) -> None:
            if not self.removals:
                self.removals += 1
                raise EngineError("the disk is read-only")
            await super().remove()

    runner, reported, until = run(Stubborn())
    runner.follow(PLAN)
    await until(EngineState.READY)
    runner.dismiss()
    await until(EngineState.FAILED)
    await until(EngineState.ABSENT)
    assert runner.is_dismissed
    assert [status.message for status in reported if status.state is EngineState.FAILED] == ["the disk is read-only"]


class SlowEngine(FakeEngine):
    """Applies a plan slowly, and reports its progress."""

    def __init__(self) -> None:
        super().__init__()
        self.said = EngineStatus(EngineState.ABSENT)
        self.may_end = asyncio.Event()
        self.was_cancelled = False

    async def apply(self, plan: NodePlan) -> None:
        try:
            await self.may_end.wait()
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise
        await super().apply(plan)

    async def status(self) -> EngineStatus:
        if self.said.state is EngineState.FAILED:
            raise RuntimeError("not now")
        return await super().status() if self.may_end.is_set() else self.said


async def test_progress_is_reported_while_the_kubernetes_configuration_is_applied(run):
    engine = SlowEngine()
    runner, reported, until = run(engine)
    runner.follow(PLAN)
    for said in (EngineStatus(EngineState.STARTING, "6 of 68 MB"), EngineStatus(EngineState.STARTING, "13 of 68 MB")):
        engine.said = said
        async with asyncio.timeout(5):
            while runner.status != said:  # noqa: ASYNC110
                await asyncio.sleep(0)
    engine.said = EngineStatus(EngineState.FAILED)
    await asyncio.sleep(0.01)
    engine.said = EngineStatus(EngineState.READY, "of the plan before")
    await asyncio.sleep(0.01)
    assert [status.message for status in reported] == ["6 of 68 MB", "13 of 68 MB"]
    engine.may_end.set()
    await until(EngineState.READY)
    assert len(reported) == 3


async def test_stopping_the_agent_cancels_applying_the_kubernetes_configuration():
    engine = SlowEngine()
    runner = EngineRunner(engine)
    runner.follow(PLAN)
    running = asyncio.create_task(runner.run())
    await asyncio.sleep(0.01)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert engine.was_cancelled
    assert len(asyncio.all_tasks()) == 1


async def test_the_agent_keeps_the_known_pod_networks_until_the_engine_reports_others(run):
    engine = SlowEngine()
    runner, _, _ = run(engine)
    pods = PodNetworks("kairos0", ("10.42.1.0/24",), ("10.42.0.0/16",))
    assert runner.pods is None, "nothing is known yet"
    for said, known in (
        (EngineStatus(EngineState.STARTING, pods=pods), pods),
        (EngineStatus(EngineState.STARTING, "again"), pods),
        (EngineStatus(EngineState.READY, "ready, but the pod networks are not known yet"), pods),
        (EngineStatus(EngineState.READY, pods=PodNetworks()), PodNetworks()),
    ):
        runner._set(said)
        assert runner.pods == known


def test_the_engine_is_notified_once_per_change_of_the_api_servers():
    engine, reported = FakeEngine(), []
    engine.use_servers = reported.append
    runner = EngineRunner(engine)
    first, second = Address("10.1.0.1", 6443), Address("10.1.0.2", 6443)
    for servers in ((first, second), (first, second), (), (second,)):
        runner.use_servers(servers)
    assert reported == [(first, second), (second,)]


async def test_a_restore_waits_for_its_snapshot_and_is_retried_until_the_files_are_intact(run, tmp_path):
    source = FakeEngine()
    await source.apply(PLAN)
    snapshot = await source.datastore().snapshot(tmp_path / "snapshot")
    target = FakeEngine(cluster=FakeCluster())
    runner, _, until = run(target)
    runner.restore(Restore("wanted", PLAN))
    runner.offer_snapshot("another", tmp_path / "snapshot", snapshot)
    await asyncio.sleep(0.02)
    assert (runner.restored, runner.status.state) == (None, EngineState.STARTING)
    runner.offer_snapshot("wanted", tmp_path / "late", snapshot)
    await until(EngineState.FAILED)
    (tmp_path / "snapshot").rename(tmp_path / "late")
    await until(EngineState.STARTING)
    assert (runner.restored.origin, target.cluster.uid) == ("wanted", source.cluster.uid)
    assert (await target.status()).state is EngineState.ABSENT, "only a plan starts Kubernetes"
    runner.follow(runner.restored.plan)
    assert runner.restored is None


async def test_a_restore_whose_snapshot_does_not_come_says_what_to_do(run, monkeypatch):
    monkeypatch.setattr(engines_module, "SNAPSHOT_TIMEOUT", 0.01)
    runner, _, until = run(FakeEngine())
    runner.restore(Restore("wanted", PLAN))
    await until(EngineState.FAILED)
    assert runner.status.message.endswith("kairos restore")


async def test_the_kubernetes_configuration_is_applied_only_after_a_maintenance_ends(run):
    runner, _, until = run(FakeEngine())
    applied = []

    async def note(plan: NodePlan) -> None:
        applied.append(plan)

    runner.preparations = [note]
    runner.follow(PLAN)
    await until(EngineState.READY)
    async with runner.maintenance("upgrading"):
        await asyncio.sleep(0.02)  # ten polls, if the runner did not wait
        assert (runner.status.state, runner.status.message, applied) == (EngineState.STARTING, "upgrading", [PLAN])
    assert applied == [PLAN, PLAN]
    await until(EngineState.READY)


async def test_the_engine_is_pending_until_it_has_tried_the_latest_plan(run):
    runner, _, until = run(FakeEngine())
    assert runner.is_pending
    runner.follow(PLAN)
    assert runner.is_pending
    await until(EngineState.READY)
    assert not runner.is_pending
    async with runner.maintenance("upgrading"):
        assert runner.is_pending
    assert not runner.is_pending
    runner.restore(Restore("origin", PLAN))
    await asyncio.sleep(0.02)  # it waits for the snapshot
    assert runner.status.state is EngineState.STARTING
    assert runner.is_pending


async def test_no_job_prepares_a_machine_while_it_has_a_foreign_kubernetes(run):
    class Waiting(FakeEngine):
        finding = Finding("Kubernetes", Severity.WRONG, "it is foreign", "adopt it", code="foreign-kubernetes")

        async def foreign_kubernetes(self, plans=()):
            return self.finding

    async def prepare(plan):
        prepared.append(plan)

    prepared = []
    engine = Waiting()
    runner, _, until = run(engine)
    runner.preparations = [prepare]
    runner.follow(PLAN)
    await until(EngineState.FAILED)
    assert (runner.status.message, runner.status.finding) == ("it is foreign; adopt it", engine.finding)
    assert (prepared, engine.plans) == ([], [])
    engine.finding = None
    await until(EngineState.READY)
    assert (prepared, runner.status.finding) == ([PLAN], None)
