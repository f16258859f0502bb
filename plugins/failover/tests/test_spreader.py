"""Spreading, with the fake API server. tests/system/failover/test_failover_spreading.py has the real managed fields."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_failover import spreader, stop_delay
from kairos_failover.connection import OWNER
from kairos_failover.placement import MASTER_LABEL, preference_patch, prefers_workers
from kairos_failover.spreader import DEPLOYMENT, Spreader, outline_of
from kairos_failover.spreading import RECORD, has_state, is_count_ours

from kairos_core import ClusterInfo, EngineError, Member, PeerId, SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import LASTING, MAX_ATTEMPTS
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

SYSTEM = "kube-system"
ONE, TWO = (Member(PeerId(bytes([n]) * 32), f"n{n}", "kairos", node=f"n{n}") for n in (1, 2))


def item(version, kind, name, metadata=None, **fields):
    metadata = {"namespace": SYSTEM, "name": name, **(metadata or {})}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


def managed_by(*managers):
    status = {"manager": "k3s", "subresource": "status", "fieldsV1": {"f:status": {"f:replicas": {}}}}
    return [status, *({"manager": each, "fieldsV1": {"f:spec": {"f:replicas": {}}}} for each in managers)]


def deployment(name="coredns", replicas=1, managers=("deploy@n1",), record=None, **pod):
    metadata = {"managedFields": managed_by(*managers), "annotations": {RECORD: record} if record else {}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": {"spec": pod}}
    status = dict.fromkeys(("replicas", "updatedReplicas", "availableReplicas"), replicas)
    return item("apps/v1", "Deployment", name, metadata, spec=spec, status=status)


def pod(name, on="n1", ready="True", owner="coredns"):
    reference = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{owner}-abc", "controller": True}
    metadata = {"labels": {"app": owner, "pod-template-hash": "abc"}, "ownerReferences": [reference]}
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}
    return item("v1", "Pod", name, metadata, spec={"nodeName": on}, status=status)


def node(name, ready="True", **spec):
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return outline_of({"metadata": {"name": name}, "spec": spec, "status": status})


def chart(kind="HelmChart", values=""):
    return item("helm.cattle.io/v1", kind, "traefik", spec={"valuesContent": values})


class Cluster:
    """A master's spreader on a clock that the test moves."""

    def __init__(self, host, api):
        self.host = host
        self.api = api
        self.now = 0.0
        self.nodes = [node("n1"), node("n2")]
        self.spreader = Spreader(host, is_on=True)

    async def create(self, *items):
        for each in items:
            await self.api.create(each)

    async def settle(self, name="coredns", seconds=500):
        """Reconcile before and after some time, and return the Deployment's count."""
        for step in (0, seconds):
            self.now += step
            await self.spreader.reconcile(name, {each["metadata"]["name"]: each for each in self.nodes})
        return (await self.api.get(DEPLOYMENT, SYSTEM, name))["spec"]["replicas"]

    async def set_count(self, replicas, *managers):
        fields = {"metadata": {"managedFields": managed_by(*managers)}, "spec": {"replicas": replicas}}
        await self.api.patch(DEPLOYMENT, SYSTEM, "coredns", fields)

    def set_masters(self, *members):
        self.host.cluster = ClusterInfo(id="k", generation=1, masters=frozenset(each.peer for each in members))

    async def prefers_workers(self, name="coredns"):
        return prefers_workers(await self.api.get(DEPLOYMENT, SYSTEM, name))

    async def pods(self):
        return sorted(each["metadata"]["name"] for each in await self.api.list("Pod"))


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    with api_server(tmp_path) as kubeconfig:
        host = FakeJobHost(tmp_path)
        host.me = ONE
        host.others = [TWO]
        host.kubeconfig = SecretStr(kubeconfig)
        made = Cluster(host, KubernetesClient(kubeconfig, "test"))
        monkeypatch.setattr(spreader, "time", SimpleNamespace(monotonic=lambda: made.now))
        async with keep_connections():
            yield made


@pytest.mark.parametrize(
    ("replicas", "managers", "record", "is_ours"),
    [
        (1, ["deploy@n1"], None, True),
        (1, ["helm"], "2", True),
        (2, [], "2", True),
        (2, [OWNER], "2", True),
        (1, [], "1", True),
        (1, [], "2", False),
        (1, ["kubectl"], None, False),
        (1, ["helm", "argocd-controller"], None, False),
        (0, ["helm"], None, False),
        (3, ["helm"], "2", False),
        (2, ["kubeadm"], None, False),
        (1, ["k0s"], None, False),
    ],
)
def test_only_the_counts_of_k3s_and_of_kairos_may_change(replicas, managers, record, is_ours):
    assert is_count_ours(deployment("traefik", replicas, managers, record)) == is_ours


@pytest.mark.parametrize(
    ("source", "container", "expected"),
    [
        ({"emptyDir": {}}, {}, False),
        ({"configMap": {}}, {}, False),
        ({"hostPath": {}}, {"volumeMounts": [{"name": "data", "readOnly": True}]}, False),
        ({"hostPath": {}}, {}, True),
        ({"nfs": {}}, {}, True),
        ({"persistentVolumeClaim": {}}, {"volumeMounts": []}, True),
        ({"emptyDir": {}}, {"args": ["--certificatesResolvers.le.acme.email=a@example.org"]}, True),
        ({"emptyDir": {}}, {"env": [{"name": "TRAEFIK_CERTIFICATESRESOLVERS_LE_ACME_EMAIL"}]}, True),
    ],
)
def test_a_written_volume_and_acme_are_state(source, container, expected):
    containers = [{"volumeMounts": [{"name": "data"}], **container}]
    assert has_state(deployment(containers=containers, volumes=[{"name": "data", **source}])) == expected


async def test_the_count_follows_the_cluster_but_not_a_drain_or_an_outage(cluster):
    await cluster.create(deployment())
    for nodes, replicas in (
        ([node("n1")], 1),
        ([node("n1"), node("n2", ready="False")], 1),
        ([node("n1"), node("n2")], 2),
        ([node("n1"), node("n2", unschedulable=True)], 2),
        ([node("n1"), node("n2", ready="Unknown")], 2),
        ([node("n1")], 1),
        ([node("n1"), node("n3")], 2),
    ):
        cluster.nodes = nodes
        assert await cluster.settle() == replicas


async def test_turning_failover_off_takes_back_only_its_own_count(cluster):
    await cluster.create(deployment(), deployment("traefik", 2, ["helm"]), chart())
    assert await cluster.settle() == 2
    cluster.spreader.is_on = False
    assert await cluster.settle() == 1
    assert await cluster.settle("traefik") == 2


async def test_a_reset_count_is_raised_again_but_not_for_ever(cluster):
    await cluster.create(deployment())
    for _ in range(MAX_ATTEMPTS):
        assert await cluster.settle(seconds=60) == 2
        await cluster.set_count(1, "deploy@n2")
    assert await cluster.settle(seconds=86400) == 1
    assert cluster.spreader.obstacles["coredns"] == "something keeps resetting its replicas"


async def test_resets_at_long_intervals_are_always_repaired(cluster):
    await cluster.create(deployment())
    for _ in range(MAX_ATTEMPTS + 1):
        assert await cluster.settle() == 2
        await cluster.settle(seconds=LASTING)
        await cluster.set_count(1, "deploy@n2")


async def test_kairos_does_not_stay_the_manager_of_the_count(cluster):
    await cluster.create(deployment(replicas=2, managers=[OWNER], record="2"))
    assert await cluster.settle() == 2
    assert (await cluster.api.get(DEPLOYMENT, SYSTEM, "coredns"))["metadata"]["managedFields"] == managed_by()


AUTOSCALER = item(
    "autoscaling/v1",
    "HorizontalPodAutoscaler",
    "web",
    spec={"scaleTargetRef": {"kind": "Deployment", "name": "traefik"}},
)


@pytest.mark.parametrize(
    ("others", "replicas", "obstacle"),
    [
        ([chart()], 2, ""),
        ([chart(), chart("HelmChartConfig", "providers: {kubernetesGateway: {enabled: true}}")], 2, ""),
        ([chart(), chart("HelmChartConfig", "deployment:\n  # replicas: 1")], 2, ""),
        ([chart(), chart("HelmChartConfig", "deployment: {replicas: 1}")], 1, "its Helm values set the replicas"),
        ([chart(values="deployment: {replicas: 1}")], 1, "its Helm values set the replicas"),
        ([], 1, "it is not the Traefik that k3s includes"),
        ([chart(), AUTOSCALER], 1, "the HorizontalPodAutoscaler web sets its replicas"),
    ],
)
async def test_the_traefik_of_k3s_is_scaled_unless_a_user_sets_its_count(cluster, others, replicas, obstacle):
    await cluster.create(deployment("traefik", managers=["helm"]), *others)
    assert await cluster.settle("traefik") == replicas
    assert cluster.spreader.obstacles["traefik"] == obstacle


async def test_one_of_two_pods_on_a_node_is_evicted_after_a_delay(cluster):
    await cluster.create(deployment(replicas=2, managers=["kubeadm"]), pod("a"), pod("b"))
    await cluster.settle(seconds=1)
    assert await cluster.pods() == ["a", "b"]
    await cluster.settle()
    await cluster.settle()
    assert await cluster.pods() == ["a"]


@pytest.mark.parametrize(
    "nodes",
    [
        [node("n1")],
        [node("n1"), node("n2", unschedulable=True)],
        [node("n1"), node("n2", ready="Unknown")],
        [node("n1"), node("n2", taints=[{"key": "gpu", "effect": "NoSchedule"}])],
        [node("n1", unschedulable=True), node("n2"), node("n3")],
    ],
    ids=["alone", "other drained", "other not ready", "other tainted", "own drained"],
)
async def test_nothing_is_evicted_unless_both_nodes_take_pods(cluster, nodes):
    cluster.nodes = nodes
    await cluster.create(deployment(replicas=2), pod("a"), pod("b"))
    await cluster.settle()
    assert await cluster.pods() == ["a", "b"]


@pytest.mark.parametrize("case", ["not ready", "rollout", "offline", "maintenance", "off", "spread"])
async def test_nothing_is_evicted_at_a_bad_time(cluster, case):
    present = deployment(replicas=2)
    present["status"]["updatedReplicas"] -= case == "rollout"
    cluster.host.others = [replace(TWO, alive=case != "offline", is_in_maintenance=case == "maintenance")]
    cluster.spreader.is_on = case != "off"
    first = pod("a", on="n2" if case == "spread" else "n1", ready=str(case != "not ready"))
    await cluster.create(present, first, pod("b"))
    await cluster.settle()
    assert await cluster.pods() == ["a", "b"]


async def test_evictions_end_if_the_pod_keeps_returning_and_resume_for_a_new_node(cluster):
    await cluster.create(deployment(replicas=2), pod("a"))
    for _ in range(MAX_ATTEMPTS):
        await cluster.create(pod("b"))
        await cluster.settle()
    await cluster.create(pod("b"))
    await cluster.settle(seconds=86400)
    assert await cluster.pods() == ["a", "b"]
    assert cluster.spreader.obstacles["coredns"] == "Kubernetes has put an evicted pod on n1 again"
    cluster.nodes.append(node("n3"))
    await cluster.settle()
    assert await cluster.pods() == ["a"]


async def test_a_refused_eviction_counts_as_an_attempt_and_is_the_obstacle(cluster, monkeypatch):
    refused = []

    async def refuse(_api, _namespace, name, _uid):
        refused.append(name)
        raise EngineError("it would violate the pod's disruption budget")

    monkeypatch.setattr(KubernetesClient, "evict", refuse)
    await cluster.create(deployment(replicas=2), pod("a"), pod("b"))
    for _ in range(2 * MAX_ATTEMPTS):
        await cluster.settle()
    assert refused == ["b"] * MAX_ATTEMPTS
    assert "disruption budget" in cluster.spreader.obstacles["coredns"]


@pytest.mark.parametrize("spec", [{"hostNetwork": True}, {"containers": [{"ports": [{"hostPort": 80}]}]}])
async def test_a_traefik_on_the_ports_of_its_node_is_left_alone(cluster, spec):
    await cluster.create(deployment("traefik", managers=["helm"], **spec), chart())
    assert await cluster.settle("traefik") == 1
    assert cluster.spreader.obstacles["traefik"] == "it listens on the ports of its node"


@pytest.fixture
def home(cluster):
    """The only master n1, and two workers."""
    cluster.set_masters(ONE)
    cluster.nodes.append(node("n3"))
    return cluster


@pytest.mark.parametrize("end", ["more masters", "failover off"])
async def test_pods_leave_the_only_master_and_prefer_workers_while_that_is_needed(home, end):
    await home.create(deployment(replicas=2, managers=["kubeadm"]), pod("a"), pod("b", "n2"))
    await home.settle()
    assert await home.prefers_workers()
    await home.settle()
    assert await home.pods() == ["b"]
    home.set_masters(*([ONE, TWO] if end == "more masters" else [ONE]))
    home.spreader.is_on = end != "failover off"
    await home.settle()
    assert await home.prefers_workers() == (end == "more masters")  # the second one is still restarting
    for each in home.nodes:
        each["metadata"]["labels"] = {MASTER_LABEL: "true"}
    await home.settle()
    assert not await home.prefers_workers()


async def test_a_users_own_preference_for_workers_stays(cluster):
    spec = preference_patch(deployment(), is_wanted=True)["spec"]["template"]["spec"]
    await cluster.create(deployment(replicas=2, **spec))
    await cluster.settle()
    assert await cluster.prefers_workers()


@pytest.mark.parametrize(("choice", "moves"), [("replicas", True), ("affinity", False), ("local traffic", False)])
async def test_traefik_stays_on_the_master_only_if_a_user_may_depend_on_that(home, choice, moves):
    own = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1}]}}
    policy = {"externalTrafficPolicy": "Local" if choice == "local traffic" else "Cluster"}
    await home.create(deployment("traefik", 2, ["helm"], affinity=own if choice == "affinity" else {}))
    await home.create(chart(), chart("HelmChartConfig", "deployment: {replicas: 2}"))
    await home.create(item("v1", "Service", "traefik", spec=policy))
    await home.create(pod("a", owner="traefik"), pod("b", "n2", owner="traefik"))
    await home.settle("traefik")
    await home.settle("traefik")
    assert await home.prefers_workers("traefik") == moves
    assert await home.pods() == (["b"] if moves else ["a", "b"])


async def test_the_only_worker_gets_the_only_pod_without_a_gap(home):
    home.nodes.pop()
    await home.create(deployment(), pod("a"))
    assert await home.settle() == 2
    await home.settle()
    assert await home.pods() == ["a"]
    await home.create(pod("b", "n2"))
    await home.api.patch_status(DEPLOYMENT, SYSTEM, "coredns", deployment(replicas=2)["status"])
    assert [await home.settle(), await home.settle()] == [1, 1]
    assert await home.pods() == ["b"]
    home.nodes.append(node("n3"))
    assert await home.settle() == 2


async def test_the_master_keeps_a_pod_during_each_drain_and_loses_it_afterwards(home):
    await home.create(deployment(replicas=2, record="2"), pod("b", "n2"))
    await home.api.patch(DEPLOYMENT, SYSTEM, "coredns", preference_patch(deployment(), is_wanted=True))
    for _ in range(MAX_ATTEMPTS + 1):
        home.nodes[2] = node("n3", unschedulable=True)
        await home.create(pod("a"))
        assert (await home.settle(), await home.pods()) == (2, ["a", "b"])
        home.nodes[2] = node("n3")
        await home.settle(seconds=spreader.EVICTION_DELAY)
        assert await home.pods() == ["b"]


async def test_a_pod_returns_to_the_master_when_no_worker_is_ready(home):
    await home.create(deployment(replicas=2), pod("a", "n2"), pod("b", "n3"))
    home.nodes[1] = node("n2", "Unknown")
    await home.settle()
    assert await home.pods() == ["a", "b"]
    home.nodes[2] = node("n3", "Unknown")
    await home.spreader.reconcile("coredns", {each["metadata"]["name"]: each for each in home.nodes})
    await home.create(pod("c"))
    await home.settle()
    assert await home.pods() == ["b", "c"]


async def test_the_count_of_a_coredns_from_the_users_chart_is_left_alone(cluster):
    await cluster.create(deployment(managers=["helm"]))
    assert await cluster.settle() == 1


def installed(name="coredns", manager="deploy@n1", container=None, **pod):
    """Return a Deployment whose container has a field manager."""
    made = deployment(name, managers=[manager], containers=[{"name": name, "image": "1", **(container or {})}], **pod)
    fields = {"f:spec": {"f:template": {"f:spec": {"f:containers": {}}}}}
    made["metadata"]["managedFields"].append({"manager": manager, "fieldsV1": fields})
    return made


async def hook_of(cluster, name="coredns", hook="preStop"):
    [container] = (await cluster.api.get(DEPLOYMENT, SYSTEM, name))["spec"]["template"]["spec"]["containers"]
    return container.get("lifecycle", {}).get(hook)


@pytest.mark.parametrize(("name", "manager"), [("coredns", "deploy@n1"), ("traefik", "helm")])
async def test_the_pods_of_k3s_serve_for_a_while_after_their_deletion_unless_failover_is_off(cluster, name, manager):
    await cluster.create(installed(name, manager), chart())
    await cluster.settle(name)
    assert await hook_of(cluster, name) == {"sleep": {"seconds": stop_delay.SECONDS}}
    start = {"sleep": {"seconds": stop_delay.START_SECONDS}} if name == "traefik" else None
    assert await hook_of(cluster, name, "postStart") == start
    assert await cluster.settle(name) == 2
    cluster.spreader.is_on = False
    await cluster.settle(name)
    assert await hook_of(cluster, name) is None
    assert await hook_of(cluster, name, "postStart") is None


async def test_the_only_pod_of_dns_gets_its_hook_without_a_gap(cluster):
    cluster.nodes.pop()
    await cluster.create(installed())
    await cluster.settle()
    assert await hook_of(cluster)
    strategy = (await cluster.api.get(DEPLOYMENT, SYSTEM, "coredns"))["spec"]["strategy"]
    assert strategy == {"rollingUpdate": {"maxUnavailable": 0}}


@pytest.mark.parametrize("is_on", [True, False])
@pytest.mark.parametrize("seconds", [3, stop_delay.SECONDS])
async def test_a_users_own_hook_stays(cluster, is_on, seconds):
    cluster.spreader.is_on = is_on
    await cluster.create(installed(container={"lifecycle": {"preStop": {"sleep": {"seconds": seconds}}}}))
    await cluster.settle()
    assert await hook_of(cluster) == {"sleep": {"seconds": seconds}}


@pytest.mark.parametrize(
    "changes",
    [{"manager": "kubeadm"}, {"manager": "helm"}, {"hostNetwork": True}, {"terminationGracePeriodSeconds": 10}],
)
async def test_other_pods_get_no_hook(cluster, changes):
    await cluster.create(installed(**changes))
    await cluster.settle()
    assert await hook_of(cluster) is None


async def test_no_hook_is_added_while_a_kubelet_does_not_know_it(cluster):
    cluster.nodes[1]["status"]["nodeInfo"]["kubeletVersion"] = "v1.29.9+k3s1"
    await cluster.create(installed())
    assert await cluster.settle() == 2
    assert await hook_of(cluster) is None


async def test_upgrades_in_a_row_do_not_make_the_master_give_up(cluster):
    await cluster.create(installed())
    for version in range(MAX_ATTEMPTS + 1):
        await cluster.api.patch(DEPLOYMENT, SYSTEM, "coredns", installed(container={"image": str(version)}))
        await cluster.settle(seconds=2)
        assert await cluster.settle(seconds=2) == 2
        assert await hook_of(cluster)
