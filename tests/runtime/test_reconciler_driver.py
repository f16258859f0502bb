import asyncio
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from kairos_core import SecretStr
from kairos_core.cluster.actions import Spec
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election import rounds as election
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.errors import StoreError
from kairos_core.ledger.buckets import CLUSTERS, PREPARES, PROPOSALS, REGISTERS, REPORTS
from kairos_core.model import Attachment
from kairos_core.node.reconciler import Reconciler, Sources
from kairos_core.runtime import engines as engines_module
from kairos_core.runtime import reconciler_driver as reconciler_module
from kairos_core.runtime.engines import EngineRunner
from kairos_core.runtime.networks import Attachments
from kairos_core.runtime.reconciler_driver import ReconcilerDriver
from kairos_testing.engines import FakeEngine

ALONE = Rules("kairos", incarnation="inc", quorum=1, nodes_to_start=1, expected=1)


class Disk:
    """A fake disk for the durable state; `error` is raised instead of saving."""

    def __init__(self) -> None:
        self.saved: list[DurableState] = []
        self.error: StoreError | None = None
        self.tries = 0

    def save(self, durable: DurableState) -> None:
        self.tries += 1
        if self.error:
            raise self.error
        self.saved.append(durable)


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(election, "SETTLE_ALONE", 0.0)
    monkeypatch.setattr(reconciler_module, "SAVE_AGAIN", 0.01)


@pytest.fixture
async def node(world):
    """A node that may initialise alone, with a fake engine; not started yet."""
    peer, disk = await world.peer("one"), Disk()
    pure = Reconciler(peer.driver.replica, Spec("edge-1", ALONE), DurableState("inc"), Sources(Random(1)))
    attachments = Attachments(Attachment("eth0", "192.0.2.7"), address="192.0.2.7")
    reconciler = ReconcilerDriver(peer.driver, pure, disk.save, attachments, FakeEngine())
    pure.introduce()
    tasks = []

    def start():
        tasks.extend([asyncio.create_task(reconciler.run()), asyncio.create_task(reconciler.engine.run())])

    yield peer, reconciler, disk, start
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def buckets(peer) -> set[str]:
    return {entry.bucket for entry in peer.driver.entries()}


async def test_a_single_node_becomes_master_and_publishes_its_state(node):
    peer, reconciler, disk, start = node
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready" and CLUSTERS in buckets(peer))
    report = peer.reads(REPORTS, str(peer.id))
    assert (report["role"], report["engine"], report["address"]) == ("master", "ready", "192.0.2.7")
    assert set(reconciler.milestones) >= {"started", "role", "attached", "engine"}
    assert not reconciler.is_waiting
    cluster_id = reconciler.actions.decision.cluster_id
    assert reconciler.vault.open(cluster_id, "join-token", [peer.id])
    assert disk.saved[-1].intent == cluster_id
    assert disk.saved[-1] == reconciler.actions.local.durable


async def test_a_rotated_join_token_is_shared_and_used_in_the_kubernetes_configuration(node, world, monkeypatch):
    peer, reconciler, _, start = node
    monkeypatch.setattr(engines_module, "LOOK_RUNNING", 0.01)
    engine = reconciler.engine._engine
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready" and CLUSTERS in buckets(peer))
    cluster_id = reconciler.actions.decision.cluster_id
    assert reconciler.vault.open(cluster_id, "join-token", [peer.id]) == engine.cluster.token
    for number, token in ((1, "once"), (2, "twice")):
        engine.cluster.token = token
        shared = JoinToken(SecretStr(token), number).encode()
        await peer.until(lambda shared=shared: reconciler.vault.open(cluster_id, "join-token", [peer.id]) == shared)
        await world.until(lambda token=token: engine.plans[-1].cluster_token.get_secret_value() == token)


class WorkersApart(FakeEngine):
    """An engine with a separate worker token, which can be withdrawn."""

    workers: SecretStr | None = SecretStr("for workers")

    async def status(self):
        return replace(await super().status(), worker_token=self.workers)


async def test_the_worker_join_token_is_shared_until_the_engine_no_longer_has_one(node, world, monkeypatch):
    peer, reconciler, _, start = node
    monkeypatch.setattr(engines_module, "LOOK_RUNNING", 0.01)
    engine = WorkersApart()
    reconciler.engine = EngineRunner(engine, peer.driver.wake)
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready" and CLUSTERS in buckets(peer))
    cluster_id = reconciler.actions.decision.cluster_id
    for token, shared in ((engine.workers, "for workers"), (None, "")):
        engine.workers = token
        await peer.until(lambda shared=shared: reconciler.vault.open(cluster_id, "worker-token", [peer.id]) == shared)
        peer.driver.wake()
        await world.until(lambda token=token: reconciler.actions.local.worker_token == token)


@pytest.mark.parametrize("votes", [True, False])
async def test_only_a_node_that_may_vote_waits_for_the_master_election(node, votes):
    _, reconciler, _, _ = node
    reconciler.reconciler.spec = replace(reconciler.spec, rules=replace(ALONE, votes=votes))
    assert reconciler.is_waiting == votes


async def test_nothing_is_published_or_started_before_the_state_is_saved(node, world):
    peer, reconciler, disk, start = node
    disk.error = StoreError("cannot save election.json: No space left on device. Free some space")
    start()
    await world.until(lambda: disk.tries >= 3)
    assert not buckets(peer) & {PREPARES, REGISTERS, PROPOSALS, CLUSTERS, REPORTS}
    assert reconciler.engine._engine.plans == []
    assert "Free some space" in reconciler.save_error
    disk.error = None
    await peer.until(lambda: reconciler.actions.phase == "ready")
    assert reconciler.save_error is None


async def test_each_vote_is_saved_before_it_is_published(node):
    peer, reconciler, disk, start = node
    publish, order = peer.driver.replica.publish, []

    def recording(bucket, key, value, **more):
        if bucket == REGISTERS and value is not None:
            order.append((value, [saved.ballots.register.encode() for saved in disk.saved if saved.ballots.register]))
        return publish(bucket, key, value, **more)

    peer.driver.replica.publish = recording
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready")
    assert order
    for value, saved in order:
        assert value in saved


async def test_a_full_disk_does_not_stop_a_running_cluster(node):
    peer, reconciler, disk, start = node
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready")
    await peer.until(lambda: not reconciler.actions.local.durable.never_ready)  # the last change of a first start
    disk.error = StoreError("full")
    peer.driver.publish("values", "k", 1)
    with suppress(TimeoutError):
        async with asyncio.timeout(0.05):
            await peer.until(lambda: reconciler.actions.phase != "ready")
    assert reconciler.actions.phase == "ready"
    assert reconciler.save_error is None, "nothing new was to be saved"


async def test_a_very_long_error_message_is_truncated_in_the_published_status(node):
    peer, reconciler, _, start = node
    reconciler.attachments.error = "x" * 100_000
    start()
    await peer.until(lambda: peer.reads(REPORTS, str(peer.id)) is not None)
    assert 200 < len(peer.reads(REPORTS, str(peer.id))["message"]) < 300


async def test_a_long_status_message_is_truncated_only_in_the_published_copy(node):
    peer, reconciler, _, start = node
    said = "k3s is not installed on this machine. Put it into /usr/local/bin; or set " + "one of many keys, " * 30
    reconciler.attachments.error = said
    start()
    await peer.until(lambda: peer.reads(REPORTS, str(peer.id)) is not None)
    assert peer.reads(REPORTS, str(peer.id))["message"] == "k3s is not installed on this machine."
    assert reconciler.report.message == said


async def test_the_error_for_a_secret_too_large_for_the_ledger_is_logged_once(node, caplog):
    peer, reconciler, _, start = node
    status = reconciler.engine._engine.status

    async def with_a_large_kubeconfig():
        return replace(await status(), kubeconfig=SecretStr("x" * 20_000))

    reconciler.engine._engine.status = with_a_large_kubeconfig
    start()
    await peer.until(lambda: reconciler.actions.phase == "ready" and CLUSTERS in buckets(peer))
    for number in range(3):
        peer.driver.publish("values", "k", number)
        await asyncio.sleep(0.02)
    said = [record.message for record in caplog.records if "kubeconfig" in record.message]
    assert len(said) == 1
    assert "oversized" in said[0]
    assert reconciler.actions.phase == "ready"
