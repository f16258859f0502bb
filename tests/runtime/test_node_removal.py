"""The background task that drains and removes nodes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import MAX_SENTENCE, RemovalStatus
from kairos_core.errors import EngineError
from kairos_core.kubernetes import node_pods
from kairos_core.kubernetes.objects import ClusterObjects
from kairos_core.model import PeerId
from kairos_core.runtime import node_removal
from kairos_core.runtime.node_removal import NodeRemovalDriver
from kairos_core.settings import SecretStr
from kairos_testing.engines import FakeEngine
from tests.kubernetes.without_tls import api_server
from tests.virtual_clock import virtual_clock

FIRST, SECOND = (NodeRemoval("kairos-1", PeerId(bytes([n]) * 32), f"node-{n}") for n in (1, 2))


class RemovingEngine(FakeEngine):
    """Removes nodes, or raises the failures configured for them."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[str] = []
        self.failures: dict[str, list[Exception]] = {}

    async def expel(self, node_name: str) -> None:
        self.asked.append(node_name)
        if left := self.failures.get(node_name):
            raise left.pop()


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> RemovingEngine:
    monkeypatch.setattr(node_removal, "RETRY_INTERVAL", 0.002)
    return RemovingEngine()


@pytest.fixture
async def reported() -> asyncio.Queue[tuple[NodeRemoval, RemovalStatus]]:
    return asyncio.Queue()


@pytest.fixture
async def remover(
    engine: RemovingEngine, reported: asyncio.Queue[tuple[NodeRemoval, RemovalStatus]]
) -> AsyncIterator[NodeRemovalDriver]:
    made = NodeRemovalDriver(engine, lambda *status: reported.put_nowait(status))
    task = asyncio.create_task(made.run())
    yield made
    task.cancel()


async def test_each_node_marked_for_removal_is_removed_once(
    remover: NodeRemovalDriver, engine: RemovingEngine, reported
) -> None:
    remover.want((FIRST, SECOND))
    remover.want((FIRST, SECOND))
    done = RemovalStatus(is_done=True)
    assert [await reported.get(), await reported.get()] == [(FIRST, done), (SECOND, done)]
    remover.want(())
    await asyncio.sleep(0.01)
    assert engine.asked == ["node-1", "node-2"]


@pytest.mark.parametrize("failure", [EngineError("a budget blocks the drain" + "!" * 999), RuntimeError("oops")])
async def test_a_failed_removal_is_reported_and_retried_without_blocking_others(
    failure: Exception, remover: NodeRemovalDriver, engine: RemovingEngine, reported
) -> None:
    engine.failures["node-1"] = [failure]
    remover.want((FIRST, SECOND))
    who, status = await reported.get()
    assert (who, status.is_done) == (FIRST, False)
    assert str(failure)[:20] in status.message
    assert len(status.message) <= MAX_SENTENCE
    assert await reported.get() == (SECOND, RemovalStatus(is_done=True))
    assert await reported.get() == (FIRST, RemovalStatus(is_done=True))


async def test_a_failed_removal_is_repeated_after_ten_seconds(reported) -> None:
    engine = RemovingEngine()
    engine.failures["node-1"] = [EngineError("a budget blocks the drain")]
    remover = NodeRemovalDriver(engine, lambda _, status: reported.put_nowait(status))
    remover.want((FIRST,))
    with virtual_clock():
        task = asyncio.create_task(remover.run())
        assert not (await reported.get()).is_done
        failed_at = time.monotonic()
        assert (await reported.get()).is_done
        assert time.monotonic() - failed_at == pytest.approx(10, abs=0.1)
        task.cancel()


async def test_the_removal_of_a_revoked_node_is_repeated(
    remover: NodeRemovalDriver,
    reported: asyncio.Queue[tuple[NodeRemoval, RemovalStatus]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(node_removal, "REVOKED_CHECK_INTERVAL", 0.002)
    revoked = replace(FIRST, is_revoked=True)
    remover.want((revoked,))
    assert [await reported.get() for _ in range(3)] == [(revoked, RemovalStatus(is_done=True))] * 3


async def test_a_revocation_does_not_wait_for_a_blocked_drain(
    remover: NodeRemovalDriver, engine: RemovingEngine, reported, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_draining, is_unblocked = asyncio.Event(), asyncio.Event()

    async def expel(node_name: str) -> None:
        if node_name == FIRST.node_name:
            is_draining.set()
            await is_unblocked.wait()

    monkeypatch.setattr(engine, "expel", expel)
    remover.want((FIRST,))
    await is_draining.wait()
    remover.want((FIRST, revoked := replace(SECOND, is_revoked=True)))
    assert await reported.get() == (revoked, RemovalStatus(is_done=True))
    is_unblocked.set()
    assert await reported.get() == (FIRST, RemovalStatus(is_done=True))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr(node_pods, "SETTLE", 0.002)
    monkeypatch.setattr(node_removal, "REVOKED_CHECK_INTERVAL", 0.002)
    with api_server(tmp_path) as kubeconfig:
        yield kubeconfig


async def test_the_pods_that_a_drain_skips_are_deleted_with_their_node(
    cluster: str, remover: NodeRemovalDriver, reported
) -> None:
    objects = ClusterObjects(cluster, "test")
    for name, node, finalizers in (("skipped", FIRST, []), ("held", FIRST, ["a.b/c"]), ("other", SECOND, [])):
        metadata = {"name": name, "namespace": "default", "finalizers": finalizers}
        await objects.apply({"kind": "Pod", "metadata": metadata, "spec": {"nodeName": node.node_name}})
    remover.kubeconfig = SecretStr(cluster)
    remover.want((FIRST,))
    assert await reported.get() == (FIRST, RemovalStatus(is_done=True))
    assert {pod["metadata"]["name"] for pod in await objects.list("Pod")} == {"held", "other"}


async def test_the_secrets_of_a_revoked_node_are_reported_before_it_is_drained(
    cluster: str, remover: NodeRemovalDriver, reported
) -> None:
    remover.kubeconfig = SecretStr(cluster)
    remover.want((replace(FIRST, is_revoked=True),))
    listed, done = RemovalStatus(is_done=False, secrets=()), RemovalStatus(is_done=True, secrets=())
    assert [(await reported.get())[1] for _ in range(3)] == [listed, done, done]


async def test_a_revoked_nodes_pods_are_deleted_both_before_and_after_its_removal(
    cluster: str, remover: NodeRemovalDriver, engine: RemovingEngine, reported, monkeypatch: pytest.MonkeyPatch
) -> None:
    objects, at_removal = ClusterObjects(cluster, "test"), []

    async def bind(name: str) -> None:
        spec = {"nodeName": FIRST.node_name, "imagePullSecrets": [{"name": name}]}
        await objects.apply({"kind": "Pod", "metadata": {"name": name, "namespace": "default"}, "spec": spec})

    async def expel(node_name: str) -> None:
        at_removal.append(await objects.list("Pod"))
        await bind("late")

    monkeypatch.setattr(engine, "expel", expel)
    monkeypatch.setattr(node_removal, "REVOKED_CHECK_INTERVAL", 3600)
    await bind("early")
    remover.kubeconfig = SecretStr(cluster)
    remover.want((replace(FIRST, is_revoked=True),))
    assert (await reported.get())[1] == RemovalStatus(is_done=False, secrets=("default/early",))
    assert (await reported.get())[1] == RemovalStatus(is_done=True, secrets=("default/early", "default/late"))
    assert at_removal == [[]]
    assert await objects.list("Pod") == []


async def test_removal_of_a_revoked_node_stays_incomplete_if_its_pods_cannot_be_listed(
    remover: NodeRemovalDriver, engine: RemovingEngine, reported
) -> None:
    remover.kubeconfig = SecretStr("damaged")
    remover.want((replace(FIRST, is_revoked=True),))
    _, status = await reported.get()
    assert (status.is_done, status.secrets, engine.asked[0]) == (False, None, "node-1")
    assert "cannot list the pods of node-1" in status.message


async def test_the_node_of_a_machine_that_has_rejoined_meanwhile_is_not_removed(
    remover: NodeRemovalDriver,
    engine: RemovingEngine,
    reported: asyncio.Queue[tuple[NodeRemoval, RemovalStatus]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    draining, expel = asyncio.Event(), engine.expel

    async def slow_expel(node_name: str) -> None:
        if node_name == FIRST.node_name:
            draining.set()
            await asyncio.Event().wait()
        await expel(node_name)

    monkeypatch.setattr(engine, "expel", slow_expel)
    remover.want((replace(FIRST, stopped=True), SECOND))
    await draining.wait()
    remover.want((SECOND,))
    assert ((await reported.get())[0], engine.asked) == (SECOND, [SECOND.node_name])


def renewed_at(second: int) -> dict:
    return {"spec": {"renewTime": f"1970-01-01T00:00:{second:02}.000000Z"}}


@pytest.mark.parametrize(
    ("leases", "is_overdue"),
    [
        pytest.param([renewed_at(0)] * 3, True, id="dead"),
        pytest.param([renewed_at(0), renewed_at(10), renewed_at(20)], False, id="alive with a clock that is behind"),
        pytest.param([renewed_at(0), {}, renewed_at(0)], False, id="the API was down"),
        pytest.param([{"spec": None}] * 3, False, id="malformed"),
        pytest.param([{}] * 3, False, id="missing"),
    ],
)
def test_only_a_missed_renewal_shows_that_a_kubelet_is_dead(leases: list[dict], is_overdue: bool) -> None:
    observer = node_pods.LeaseObserver()
    verdicts = [observer.is_overdue(lease, 100.0 + 10 * number) for number, lease in enumerate(leases)]
    assert verdicts == [False, False, is_overdue]


async def test_the_drain_of_a_dead_machine_does_not_wait_for_its_evicted_pods(
    cluster: str, remover: NodeRemovalDriver, engine: RemovingEngine, reported, monkeypatch: pytest.MonkeyPatch
) -> None:
    objects = ClusterObjects(cluster, "test")
    evicted = {"deletionTimestamp": "2100-01-01T00:00:00Z"}
    for name, marks in (("protected", {}), ("held", {**evicted, "finalizers": ["a.b/c"]}), ("evicted", evicted)):
        metadata = {"name": name, "namespace": "default", **marks}
        await objects.apply({"kind": "Pod", "metadata": metadata, "spec": {"nodeName": FIRST.node_name}})
    await objects.apply({"kind": "Namespace", "metadata": {"name": "kube-node-lease"}})
    lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {"renewTime": "2000-01-01T00:00:00Z"}}
    await objects.apply({**lease, "metadata": {"name": FIRST.node_name, "namespace": "kube-node-lease"}})
    remaining = {"evicted"}

    async def drain(_: str) -> None:
        while "evicted" in remaining:
            listed = await objects.list("Pod")
            remaining.clear()
            remaining.update(pod["metadata"]["name"] for pod in listed)

    monkeypatch.setattr(engine, "expel", drain)
    monkeypatch.setattr(node_pods, "LEASE_OVERDUE", 0.01)
    remover.kubeconfig = SecretStr(cluster)
    remover.want((replace(FIRST, is_offline=True),))
    assert (await reported.get())[1].is_done
    assert remaining == {"protected", "held"}


async def test_a_revocation_spares_a_node_that_is_or_may_be_that_of_another_machine(
    remover: NodeRemovalDriver, engine: RemovingEngine, reported
) -> None:
    failures = [EngineError("the API server does not answer")]

    async def has_passed_on(_: NodeRemoval) -> bool:
        if failures:
            raise failures.pop()
        return True

    remover.kubeconfig = SecretStr("unused")
    remover.has_passed_on = has_passed_on
    remover.want((replace(FIRST, is_revoked=True),))
    assert [(await reported.get())[1].is_done for _ in range(2)] == [False, True]
    assert engine.asked == []
