"""What a rollout waits for before a drain, and after a master's change."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from kairos_fleet.rollout import driver, starting_pods
from kairos_fleet.rollout.starting_pods import HELM_JOB, wait_for_starting_pods

from kairos_core import SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

SYSTEM = "kube-system"
WEB = {"app": "web"}
DNS = {"k8s-app": "kube-dns"}
STARTING = {"phase": "Running"}
READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
CRASHING = {"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}


def workload(labels, replicas, kind="Deployment", generation=1):
    """Return a workload with one pod that is not ready."""
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}}
    status = {"observedGeneration": 1, "replicas": replicas, "readyReplicas": replicas - 1}
    metadata = {"namespace": SYSTEM, "name": "it", "generation": generation}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status}


def pod(labels, status):
    return {"kind": "Pod", "metadata": {"namespace": SYSTEM, "name": "new", "labels": labels}, "status": status}


@pytest.fixture
async def master(tmp_path, monkeypatch):
    """A master whose pods and Deployments are deleted in a rollout's first pause. `pauses` counts those."""
    with api_server(tmp_path) as kubeconfig:
        host = FakeJobHost(tmp_path)
        host.kubeconfig = SecretStr(kubeconfig)
        host.api = KubernetesClient(kubeconfig, "test")
        host.pauses = 0
        sleep = asyncio.sleep

        async def pause(seconds):
            if seconds != starting_pods.POLL:
                return await sleep(seconds)
            host.pauses += 1
            for each in [*await host.api.list("Pod"), *await host.api.list("apps/v1/Deployment")]:
                await host.api.remove(each)
            return None

        monkeypatch.setattr(asyncio, "sleep", pause)
        async with keep_connections():
            yield host


@pytest.mark.parametrize(
    ("objects", "waits"),
    [
        pytest.param([workload(WEB, 2), pod(WEB, STARTING)], True, id="a replicated application"),
        pytest.param([workload(WEB, 3, "StatefulSet"), pod(WEB, STARTING)], True, id="a replicated database"),
        pytest.param([workload(DNS, 1), pod(DNS, STARTING)], True, id="the only pod of DNS"),
        pytest.param([workload(DNS, 1, generation=2)], True, id="an update that has no pod yet"),
        pytest.param([pod({HELM_JOB: "traefik"}, READY)], True, id="Helm"),
        pytest.param([workload(WEB, 1), pod(WEB, STARTING)], False, id="a single replica"),
        pytest.param([workload(DNS, 2), pod(DNS, CRASHING)], False, id="a broken pod"),
        pytest.param([pod({HELM_JOB: "traefik"}, {"phase": "Succeeded"})], False, id="Helm has finished"),
    ],
)
async def test_a_rollout_waits_for_the_pods_that_are_about_to_serve(master, objects, waits):
    for each in objects:
        await master.api.create(each)
    await wait_for_starting_pods(master)
    assert bool(master.pauses) == waits


async def test_a_pod_that_never_becomes_ready_does_not_delay_each_turn(master):
    await master.api.create(workload(WEB, 2))
    await master.api.create(pod(WEB, STARTING))
    created = datetime.now(UTC) - timedelta(seconds=starting_pods.START_TIME + 1)
    await master.api.patch("Pod", SYSTEM, "new", {"metadata": {"creationTimestamp": created.isoformat()}})
    await wait_for_starting_pods(master)
    assert master.pauses == 0


async def test_the_wait_ends_although_pods_keep_starting(master, monkeypatch):
    await master.api.create(workload(WEB, 2, "StatefulSet", generation=2))
    monkeypatch.setattr(starting_pods, "START_TIME", 0.2)
    await wait_for_starting_pods(master)
    assert await master.api.list("apps/v1/StatefulSet")


async def test_a_master_waits_before_each_drain_and_before_its_turn_ends(cluster, monkeypatch):
    async def wait(host):
        cluster.log.append(f"wait with {sorted(cluster.cordoned)}")

    monkeypatch.setattr(driver, "wait_for_starting_pods", wait)
    assert await cluster.start() == ""
    assert cluster.log[:4] == ["wait with []", "m1", "wait with ['m1']", "wait with []"]
