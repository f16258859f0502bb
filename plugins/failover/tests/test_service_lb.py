"""ServiceLB's pods get a new image in place during a rollout, with the fake API server."""

import asyncio
from dataclasses import replace

import pytest
from kairos_failover import service_lb
from kairos_failover.service_lb import HASH, LABEL, NUMBER, TEMPLATE_NUMBER, ServiceLb, reconcile

from kairos_core import ClusterInfo, SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

SYSTEM = "kube-system"
NAME = "svclb-traefik-0badf00d"
DAEMON_SET = "apps/v1/DaemonSet"


def spec_of(image, port=80):
    return {"containers": [{"name": "lb", "image": image, "ports": [{"hostPort": port}]}]}


def item(version, kind, name, labels, **fields):
    metadata = {"namespace": SYSTEM, "name": name, "labels": {"app": NAME, **labels}}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


async def set_template(api, number, spec):
    """Change the DaemonSet as k3s and Kubernetes do."""
    data = {"spec": {"template": {"metadata": {"labels": {"app": NAME}}, "spec": spec}}}
    labels = {HASH: f"hash-{number}"}
    await api.create(item("apps/v1", "ControllerRevision", f"r{number}", labels, revision=number, data=data))
    metadata = {"generation": number, "annotations": {TEMPLATE_NUMBER: str(number)}}
    await api.patch(DAEMON_SET, SYSTEM, NAME, {"metadata": metadata, "status": {"observedGeneration": number}})


async def pod_of(api):
    return await api.get("Pod", SYSTEM, "pod")


async def is_replaced(api):
    """Return what the DaemonSet's controller decides."""
    number = (await api.get(DAEMON_SET, SYSTEM, NAME))["metadata"]["annotations"][TEMPLATE_NUMBER]
    labels = (await pod_of(api))["metadata"]["labels"]
    return labels[HASH] != f"hash-{number}" and labels.get(NUMBER) != number


@pytest.fixture
def kubeconfig(tmp_path):
    with api_server(tmp_path) as text:
        yield text


@pytest.fixture
async def api(kubeconfig):
    async with keep_connections():
        client = KubernetesClient(kubeconfig, "test")
        await client.create(item("apps/v1", "DaemonSet", NAME, {LABEL: "traefik"}))
        await set_template(client, 1, spec_of("lb:1"))
        await client.create(item("v1", "Pod", "pod", {HASH: "hash-1", NUMBER: "1"}, spec=spec_of("lb:1")))
        yield client


async def test_the_same_pod_gets_each_new_image_during_a_rollout(api):
    await reconcile(api, keeps_pods=True)
    for number in (2, 3):
        await set_template(api, number, spec_of(f"lb:{number}"))
        assert not await is_replaced(api)
        await reconcile(api, keeps_pods=True)
        assert not await is_replaced(api)
        assert (await pod_of(api))["spec"] == spec_of(f"lb:{number}")


@pytest.mark.parametrize("keeps_pods", [True, False])
async def test_any_other_change_is_left_to_the_daemon_set(api, keeps_pods):
    await reconcile(api, keeps_pods=True)
    await set_template(api, 2, spec_of("lb:2", port=8080))
    for _ in range(2):
        await reconcile(api, keeps_pods=keeps_pods)
        assert await is_replaced(api)
    assert (await pod_of(api))["spec"] == spec_of("lb:1")


async def test_outside_a_rollout_no_pod_is_changed(api):
    before = await pod_of(api)
    await reconcile(api, keeps_pods=False)
    await set_template(api, 2, spec_of("lb:2"))
    await reconcile(api, keeps_pods=False)
    assert await pod_of(api) == before


async def test_a_pod_has_the_next_number_only_from_a_masters_turn_until_some_time_after_it(
    api, kubeconfig, tmp_path, monkeypatch
):
    async def until_number(wanted):
        async with asyncio.timeout(60):
            while (await pod_of(api))["metadata"]["labels"][NUMBER] != wanted:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    monkeypatch.setattr(service_lb, "POLL", 0.01)
    monkeypatch.setattr(service_lb, "AFTERMATH", 0.05)
    host = FakeJobHost(tmp_path)
    host.kubeconfig = SecretStr(kubeconfig)
    host.cluster = ClusterInfo(id="k", generation=1, masters=frozenset({host.me.peer}))
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(ServiceLb(host, is_on=True).run())
        for has_turn, number in [(True, "2"), (False, "1")] * 2:
            host.me = replace(host.me, is_in_maintenance=has_turn)
            host.wake()
            await until_number(number)
        running.cancel()
