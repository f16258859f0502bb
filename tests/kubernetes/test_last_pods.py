"""A drain takes no last ready pod of DNS or of the ingress controller, and ends even if that pod cannot be replaced."""

import json
from types import SimpleNamespace

import pytest

from kairos_core import EngineError
from kairos_sdk.engine import drain, last_pods
from kairos_sdk.engine.drain import ClusterNode, Kubectl
from kairos_sdk.engine.last_pods import HASH, SAVED_HASH, START_TIMEOUT, STUCK_TIMEOUT

LABELS = {"traefik": {"app.kubernetes.io/name": "traefik"}, "coredns": {"k8s-app": "kube-dns"}, "web": {"app": "web"}}
READY = {"conditions": [{"type": "Ready", "status": "True"}]}
STARTING = {"phase": "Running"}
CRASHING = {"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}


def is_selected(item, selector):
    labels = item["metadata"]["labels"]
    for term in filter(None, selector.split(",")):
        key, equals, value = term.partition("=")
        if key.endswith("!"):
            is_met = labels.get(key[:-1]) != value
        else:
            is_met = labels.get(key) == value if equals else key in labels
        if not is_met:
            return False
    return True


class Kubernetes:
    """kubectl and the ReplicaSets. Each run takes a second. A new pod gets the status `outcome` after ten."""

    def __init__(self):
        self.now = 0.0
        self.nodes = {name: {"metadata": {"name": name}, "spec": {}, "status": READY} for name in "ab"}
        self.pods = []
        self.strategy = "RollingUpdate"
        self.outcome = READY
        self.refusal = ""
        self.outages = []
        self.drains = []
        self._starts = []

    def add(self, deployment, node, status=READY, **spec):
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{deployment}-abc", "controller": True}
        metadata = {
            "namespace": "kube-system",
            "name": f"{deployment}-{node}-{len(self.pods)}",
            "labels": {**LABELS[deployment], HASH: "abc"},
            "ownerReferences": [owner],
        }
        self.pods.append({"metadata": metadata, "spec": {"nodeName": node, **spec}, "status": status})
        return self.pods[-1]

    def ready_on(self, deployment):
        own = (pod for pod in self.pods if pod["metadata"]["name"].startswith(deployment))
        return sorted(pod["spec"]["nodeName"] for pod in own if pod["status"] == READY)

    async def __call__(self, *words, timeout, variables):
        self.now += 1
        for start, pod in self._starts:
            if self.now >= start + 10:
                pod["status"] = self.outcome
        flags = dict(word[2:].partition("=")[::2] for word in words if word.startswith("--"))
        match words:
            case ("get", "node", name, *_):
                return 0, json.dumps(self.nodes[name]), ""
            case ("get", resource, *_):
                return 0, json.dumps({"items": self._list(resource, flags)}), ""
            case ("cordon", name):
                self.nodes[name]["spec"]["unschedulable"] = True
            case ("patch", "node", name, *_):
                self.nodes[name]["spec"] |= json.loads(flags["patch"])["spec"]
            case ("patch", "pod", name, *_):
                self._label(name, json.loads(flags["patch"])["metadata"]["labels"])
            case ("drain", name, *_) if not self.refusal:
                self._evict(name, flags.get("pod-selector", ""))
            case _:
                return 1, "", self.refusal
        return 0, "", ""

    def _list(self, resource, flags):
        value = flags.get("field-selector", "").partition("=")[2]
        if resource == "nodes":
            return list(self.nodes.values())
        if resource == "deployments":
            metadata = {"namespace": "kube-system", "name": value}
            return [{"metadata": metadata, "spec": {"strategy": {"type": self.strategy}}}]
        selected = (pod for pod in self.pods if is_selected(pod, flags.get("selector", "")))
        return [pod for pod in selected if value in ("", pod["spec"]["nodeName"])]

    def _label(self, name, labels):
        [metadata] = (pod["metadata"] for pod in self.pods if pod["metadata"]["name"] == name)
        metadata["labels"] = {key: value for key, value in (metadata["labels"] | labels).items() if value}
        if HASH not in metadata["labels"] and metadata.pop("ownerReferences", None):
            self._starts.append((self.now, self.add(name.partition("-")[0], "b", STARTING)))

    def _evict(self, node, selector):
        self.drains.append(selector)
        had_pods = [each for each in LABELS if self.ready_on(each)]
        self.pods = [pod for pod in self.pods if pod["spec"]["nodeName"] != node or not is_selected(pod, selector)]
        self.outages += [each for each in had_pods if not self.ready_on(each)]


@pytest.fixture
def cluster(monkeypatch):
    made = Kubernetes()
    monkeypatch.setattr(drain, "complete_program", made)
    monkeypatch.setattr(last_pods, "POLL", 0)
    monkeypatch.setattr(last_pods, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


async def for_maintenance():
    await Kubectl(()).drain_labelled("a", "label")


async def for_removal():
    await Kubectl(()).drain(ClusterNode("a"))


@pytest.mark.parametrize("drain_node", [for_maintenance, for_removal])
@pytest.mark.parametrize("replicas", [1, 2])
async def test_the_last_pods_are_evicted_only_when_their_replacements_are_ready(cluster, drain_node, replicas):
    for name in list(LABELS) * replicas:
        cluster.add(name, "a")
    await drain_node()
    assert (cluster.outages, cluster.ready_on("traefik"), cluster.ready_on("coredns")) == (["web"], ["b"], ["b"])


async def test_a_pod_needs_no_replacement_first_if_another_node_has_a_ready_one(cluster):
    cluster.add("traefik", "a")
    other = cluster.add("traefik", "b")
    await for_maintenance()
    assert cluster.pods == [other]


@pytest.mark.parametrize("case", ["starting", "terminating", "cordoned", "off", "of another release"])
async def test_another_pod_does_not_count_unless_it_keeps_serving(cluster, case):
    cluster.nodes["c"] = {
        "metadata": {"name": "c"},
        "spec": {"unschedulable": case == "cordoned"},
        "status": {"conditions": [{"type": "Ready", "status": "Unknown" if case == "off" else "True"}]},
    }
    cluster.add("traefik", "a")
    other = cluster.add("traefik", "c", STARTING if case == "starting" else READY)
    if case == "terminating":
        other["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z"
    if case == "of another release":
        other["metadata"]["labels"]["app.kubernetes.io/instance"] = "internal"
    await for_maintenance()
    assert "b" in cluster.ready_on("traefik")
    assert "a" not in cluster.ready_on("traefik")


@pytest.mark.parametrize("case", ["alone", "tainted", "volume", "Recreate"])
async def test_a_last_pod_that_cannot_be_replaced_stays_and_the_drain_does_not_wait(cluster, case):
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "acme"}}] if case == "volume" else []
    last = cluster.add("traefik", "a", volumes=volumes)
    cluster.add("web", "a")
    cluster.strategy = case
    if case == "tainted":
        cluster.nodes["b"]["spec"]["taints"] = [{"key": "masters-only", "effect": "NoSchedule"}]
    if case == "alone":
        del cluster.nodes["b"]
    await for_maintenance()
    assert cluster.pods == [last]
    assert cluster.now < 10


@pytest.mark.parametrize(("outcome", "limit"), [(CRASHING, STUCK_TIMEOUT), (STARTING, START_TIMEOUT)])
async def test_the_last_pod_returns_to_its_replica_set_if_the_replacement_is_broken(cluster, outcome, limit):
    cluster.outcome = outcome
    last = cluster.add("traefik", "a")
    await for_maintenance()
    assert cluster.ready_on("traefik") == ["a"]
    assert last["metadata"]["labels"] == {**LABELS["traefik"], HASH: "abc"}
    assert limit < cluster.now < limit + 30


async def test_a_database_keeps_running_while_the_ingress_controller_stops(cluster):
    cluster.add("traefik", "a")
    other = cluster.add("traefik", "b")
    cluster.add("web", "a", volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}])
    await for_maintenance()
    assert (cluster.drains, cluster.pods) == (["app.kubernetes.io/name=traefik", ""], [other])


async def test_a_removed_node_keeps_no_pod(cluster):
    cluster.outcome = CRASHING
    cluster.add("traefik", "a")
    await for_removal()
    assert [pod["spec"]["nodeName"] for pod in cluster.pods] == ["b"]


async def test_a_pod_that_is_not_ready_does_not_delay_the_drain(cluster):
    cluster.add("traefik", "a", CRASHING)
    await for_maintenance()
    assert cluster.pods == []


async def test_after_a_failed_drain_the_pod_returns_to_its_replica_set_when_the_node_is_uncordoned(cluster):
    cluster.refusal = "error: it would violate the pod's disruption budget"
    last = cluster.add("coredns", "a")
    with pytest.raises(EngineError, match="--ignore-budgets"):
        await for_maintenance()
    await Kubectl(()).uncordon("a", "label")
    assert last["metadata"]["labels"] == {**LABELS["coredns"], HASH: "abc"}


async def test_a_drain_continues_the_replacement_that_a_lost_master_has_begun(cluster):
    cluster.add("coredns", "a")
    patch = json.dumps({"metadata": {"labels": {HASH: None, SAVED_HASH: "abc"}}})
    await cluster("patch", "pod", "coredns-a-0", f"--patch={patch}", timeout=1, variables={})
    await for_maintenance()
    assert (cluster.outages, cluster.ready_on("coredns"), len(cluster.pods)) == ([], ["b"], 1)
