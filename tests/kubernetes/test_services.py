"""Detecting a kube-proxy that misses new Services. The answers have the shape of Kubernetes' own."""

from __future__ import annotations

import json
from urllib.parse import parse_qs, urlsplit

import pytest

from kairos_core.kubernetes.credentials import Credentials
from kairos_sdk.engine import services
from kairos_sdk.engine.services import INTERVAL, RECHECK, ServiceCheck
from kairos_sdk.kubernetes import mirrors

METRIC = "kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds"


class Cluster:
    """A fake API server with a history of Services, and a fake kube-proxy that receives them while `hears` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now, self.epoch, self.hears = 0.0, 1.7e9, True
        self.queued: float | None = self.epoch - 100
        self.events: list[dict[str, object]] = []
        self.answer: tuple[int, str] | Exception | None = None
        self.requests: list[str] = []
        self._check = ServiceCheck(lambda: self.now, lambda: self.epoch + self.now)
        monkeypatch.setattr(services, "ask_server", self._api)
        monkeypatch.setattr(services, "ask_local", self._metrics)
        self.watched: dict[str, str] | None = None
        monkeypatch.setattr(mirrors, "mirrored", lambda *_, **__: self.watched)

    def change(self, kind: str = "ADDED", address: str = "10.43.0.9") -> None:
        spec = {"clusterIP": address, "ports": [{"port": 80}]}
        self.events.append({"type": kind, "object": {"metadata": {"uid": "web"}, "spec": spec}})
        if self.hears:
            self.queued = self.epoch + self.now + 1

    async def checks(self, count: int, seconds: float = INTERVAL) -> list[bool]:
        results = []
        for _ in range(count):
            self.now += seconds
            results.append(await self._check.is_stale(Credentials("master", 6443, "", "")))
        return results

    async def _api(self, _: Credentials, path: str, accept: str = "") -> tuple[int, str]:
        query = parse_qs(urlsplit(path).query)
        self.requests.append("watch" if "watch" in query else "list")
        if isinstance(self.answer, Exception):
            raise self.answer
        if "watch" not in query:
            return 200, json.dumps({"metadata": {"resourceVersion": str(len(self.events))}})
        events = self.events[int(query["resourceVersion"][0]) :]
        return self.answer or (200, "".join(f"{json.dumps(event)}\n" for event in events))

    async def _metrics(self, _port: int, _path: str) -> tuple[int, str]:
        self.requests.append("metrics")
        if self.queued is None:
            raise ConnectionRefusedError
        return (
            200,
            f'# TYPE {METRIC} gauge\n{METRIC}{{ip_family="IPv4"}} {self.queued:.12e}\n{METRIC}{{ip_family="IPv6"}} 0\n',
        )


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster(monkeypatch)
    await cluster.checks(1)
    return cluster


async def test_kube_proxy_is_checked_once_for_each_new_kubernetes_service(cluster: Cluster) -> None:
    cluster.change()
    assert await cluster.checks(6, INTERVAL / 2) == [False] * 6
    assert cluster.requests == ["list", "list", "watch", "list", "metrics", "list"]


async def test_a_service_that_kube_proxy_missed_is_reported_after_a_grace_period(cluster: Cluster) -> None:
    cluster.hears = False
    cluster.change()
    assert await cluster.checks(3) == [False, True, True]
    cluster.answer = TimeoutError()
    assert await cluster.checks(1) == [True]
    cluster.answer, cluster.queued = None, cluster.epoch + cluster.now
    assert await cluster.checks(1, RECHECK) == [False]


async def test_a_change_that_the_watch_sees_late_is_reported_as_if_it_was_on_time(cluster: Cluster) -> None:
    cluster.watched = {}
    cluster.hears = False
    await cluster.checks(1)
    cluster.change()
    assert await cluster.checks(1) == [False]
    assert "watch" not in cluster.requests
    cluster.watched = {"default/web": "web"}
    assert await cluster.checks(1) == [True]


async def test_a_deleted_service_is_no_longer_reported_as_missed_by_kube_proxy(cluster: Cluster) -> None:
    cluster.hears = False
    cluster.change()
    assert await cluster.checks(2) == [False, True]
    cluster.change("DELETED")
    assert await cluster.checks(1) == [False]


@pytest.mark.parametrize(("kind", "address"), [("ADDED", "None"), ("ADDED", ""), ("MODIFIED", "10.43.0.9")])
async def test_service_changes_that_need_no_proxy_rules_are_ignored(cluster: Cluster, kind: str, address: str) -> None:
    cluster.hears = False
    cluster.change(kind, address)
    assert await cluster.checks(3) == [False] * 3


@pytest.mark.parametrize("queued", [None, 0.0])
async def test_the_check_passes_if_kube_proxy_or_its_metric_is_missing(cluster: Cluster, queued: float | None) -> None:
    cluster.hears, cluster.queued = False, queued
    cluster.change()
    assert await cluster.checks(3) == [False] * 3


@pytest.mark.parametrize("step", [-3600, 3600])
@pytest.mark.parametrize("is_before", [False, True])
async def test_a_clock_change_causes_no_false_alarm(cluster: Cluster, step: int, is_before: bool) -> None:
    cluster.epoch += step if is_before else 0
    cluster.change()
    cluster.epoch += 0 if is_before else step
    assert await cluster.checks(3) == [False] * 3


@pytest.mark.parametrize("text", ['{"type":"ERROR","object":{"metadata":{},"code":410}}', '{"code":403}', "[]", "{"])
async def test_the_kube_proxy_check_restarts_after_a_failed_watch(cluster: Cluster, text: str) -> None:
    cluster.hears, cluster.answer = False, (200, text)
    cluster.change()
    assert await cluster.checks(3) == [False] * 3
    cluster.answer = None
    cluster.change()
    assert await cluster.checks(2) == [False, True]
