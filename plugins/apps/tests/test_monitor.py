"""A master gives each host a state and a reason. The fake API server has no controllers, so the tests play them."""

import asyncio
import time
from dataclasses import replace

import pytest
from kairos_apps import backends, monitor, outages
from kairos_apps.host_reports import judge_controller, with_reach
from kairos_apps.job import AppsJob, AppsService
from kairos_apps.listing import HEALTH, WORKLOAD_HEALTH
from kairos_apps.probes import Reach
from kairos_apps.report import State
from kairos_apps.report_requests import read_reports

from kairos_core import ClusterInfo, EngineState, Member, PeerId, Severity
from kairos_core.cluster.removal.node_sync import Record
from kairos_core.interfaces.job import Activity, ActivityState, Job
from kairos_core.kubernetes.connections import keep_connections
from kairos_core.kubernetes.node_records import NodeRecords
from kairos_testing.jobs import FakeJobHost, running
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.peer_services import FakeStream, check_peer_service
from tests.kubernetes.application_objects import (
    ADDRESS,
    CRASH,
    PULL_ERROR,
    UNREADY,
    UNSCHEDULABLE,
    broken,
    endpoints,
    ingress,
    ingress_controller,
    service,
    unready_pod,
    working,
)
from tests.kubernetes.fake_cluster import deployment, fake_cluster, pod, stateful_set, template, until

WORKER = Member(PeerId(b"\1" * 32), "node-2", "kairos", "10.1.0.2")


class Laptop(FakeJobHost):
    """A bridge that shares the master's ledger, and reaches its peer service."""

    me = Member(PeerId(b"\3" * 32), "laptop", "kairos")
    is_bridge = True

    def __init__(self, master):
        super().__init__(master.state_directory)
        self.others = [master.me]
        self.cluster = master.cluster
        self.topics = master.topics
        self._master = master

    async def open_stream(self, peer, service):
        return ServiceStream(self._master)


class ServiceStream(FakeStream):
    """Passes each message to the peer service of a master, and receives its answer."""

    def __init__(self, master):
        super().__init__()
        self._master = master

    async def send(self, message):
        far = FakeStream([message])
        await AppsService().serve(far, self._master)
        self._incoming += far.sent


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    with fake_cluster(tmp_path, monkeypatch) as cluster:
        host = cluster.host
        host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({host.me.peer}))
        host.others = [WORKER]
        host.jobs["apps"] = AppsJob()
        cluster.add_node("node-1")
        cluster.add_node("node-2")
        await cluster.add(*ingress_controller())
        async with keep_connections(), running(host.jobs["apps"], host):
            yield cluster


def warning(about, reason, message):
    metadata = {"namespace": "default", "name": f"{about['metadata']['name']}.1"}
    involved = {"uid": about["metadata"]["uid"]}
    fields = {"type": "Warning", "reason": reason, "message": message, "involvedObject": involved}
    return {"apiVersion": "v1", "kind": "Event", "metadata": metadata, **fields}


async def until_state(host, name, state, words="", is_complete=bool):
    deadline = time.monotonic() + 60
    while True:
        found = await read_reports(host, f"{name}.kairos")
        if found and found[0].state == state and words in found[0].reason and is_complete(found[0]):
            return found[0]
        assert time.monotonic() < deadline, found
        await asyncio.sleep(0.02)


async def test_the_peer_service_conforms():
    await check_peer_service(AppsService)


async def test_a_master_without_applications_publishes_nothing(cluster):
    await until(lambda: cluster.watches["jobs"] and cluster.host.jobs["apps"]._publisher.is_current)
    assert await read_reports(cluster.host) == []
    assert not any(map(cluster.host.published, (HEALTH, WORKLOAD_HEALTH)))


async def test_a_ready_application_has_its_workloads_nodes_images_and_claims(cluster):
    await cluster.add(ingress("shop"), service("shop"), endpoints("shop", "node-2", "node-1"))
    await cluster.add(stateful_set("shop", ["data"], "shared", replicas=2))
    report = await until_state(cluster.host, "shop", "ready", is_complete=lambda report: report.claims)
    assert (report.reason, report.kind, report.service) == ("", "Ingress", "default/shop:80")
    assert report.workloads == ("StatefulSet default/shop",)
    assert report.nodes == ("node-1", "node-2")
    assert report.images == ("shop:1",)
    assert report.claims == ("default/data-shop-0", "default/data-shop-1", "default/shared")
    assert (report.https_problem, report.lacks_authority) == ("HTTPS is not enabled", True)


OUT_OF_MEMORY = {"terminated": {"reason": "OOMKilled", "exitCode": 137, "message": "the log"}}
QUOTA = {"conditions": [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "quota"}]}
NAMED_TARGET = [{"name": "web", "port": 80, "targetPort": "http"}]
TWO_PORTS = [*NAMED_TARGET, {"name": "metrics", "port": 9090}]
WITH_SIDECAR = {
    "phase": "Running",
    "conditions": [UNREADY],
    "initContainerStatuses": [{"name": "proxy", "state": {"running": {}}}],
    "containerStatuses": [{"name": "log", "state": {"running": {}}}, {"name": "main", "state": CRASH}],
}

CASES = {
    "lost": ([ingress("lost")], "down", "the Service default/lost does not exist"),
    "port": (
        [ingress("port"), service("port", ports=[{"name": "api", "port": 81}, {"port": 80, "protocol": "UDP"}])],
        "down",
        "has no TCP port 80, only 81 (api)",
    ),
    "typo": ([ingress("typo"), service("typo"), deployment("tpyo")], "down", "the selector app=typo of the Service"),
    "named": (
        [ingress("named"), service("named", ports=NAMED_TARGET), endpoints("named", "node-1", port="")],
        "down",
        "has the targetPort 'http', but no ready pod has a port of that name",
    ),
    "resolved": (
        [ingress("resolved"), service("resolved", ports=NAMED_TARGET), endpoints("resolved", "")],
        "ready",
        "",
    ),
    "target": (
        working("target", container={"ports": [{"containerPort": 3000}]}),
        "unknown",
        "has the targetPort 8080, but its pods declare only 3000",
    ),
    "external": (
        [ingress("external"), service("external", type="ExternalName", externalName="nas.example", ports=[])],
        "unknown",
        "ExternalName for nas.example, which Traefik refuses by default",
    ),
    "manual": ([ingress("manual"), service("manual", selector=None), endpoints("manual", "")], "ready", ""),
    "empty": ([ingress("empty"), service("empty", selector=None)], "down", "has no selector, and no EndpointSlice"),
    "pull": (broken("pull", PULL_ERROR), "down", "pod pull-abc-x: ErrImagePull: not found"),
    "memory": (
        broken("memory", CRASH, lastState=OUT_OF_MEMORY),
        "down",
        "CrashLoopBackOff: back-off 10s (last state: OOMKilled, exit code 137)",
    ),
    "large": (broken("large", node="", condition=UNSCHEDULABLE), "down", "Unschedulable: 0/2 nodes"),
    "quota": ([ingress("quota"), service("quota"), {**deployment("quota"), "status": QUOTA}], "down", "quota"),
    "new": (broken("new", {"waiting": {"reason": "ContainerCreating"}}, phase="Pending"), "starting", "Creating"),
    "zero": ([ingress("zero"), service("zero"), deployment("zero", replicas=0)], "stopped", "scaled to zero"),
    "rollout": ([*working("rollout"), unready_pod("rollout")], "ready", ""),
    "update": ([*working("update"), unready_pod("update", PULL_ERROR)], "degraded", "1 pod is ready, but not pod"),
    "evicted": ([*working("evicted"), unready_pod("evicted", OUT_OF_MEMORY, phase="Failed")], "ready", ""),
    "published": (
        [*broken("published", CRASH), endpoints("published", "node-1", ready=True, serving=False)],
        "down",
        "CrashLoopBackOff",
    ),
    "sidecar": (
        [*working("sidecar")[:3], pod("sidecar-abc-x", template("sidecar"), "ReplicaSet sidecar-abc", WITH_SIDECAR)],
        "down",
        "CrashLoopBackOff: back-off 10s",
    ),
    "ports": (
        [ingress("ports"), service("ports", ports=TWO_PORTS), endpoints("ports", "node-1", port="metrics")],
        "down",
        "targetPort 'http'",
    ),
    "pending": ([{**ingress("pending"), "status": {}}, *working("pending")[1:]], "down", "no ingress controller"),
    "node-2": (working("node-2"), "ignored", "a machine or a signed record has this name"),
}


async def test_each_application_has_its_own_state_and_reason(cluster):
    for items, _, _ in CASES.values():
        await cluster.add(*items)
    for name, (_, state, words) in CASES.items():
        report = await until_state(cluster.host, name, state, words)
        assert report.remedy or state == "ready"
    assert {each.host: each.state for each in await read_reports(cluster.host)} == {
        f"{name}.kairos": state for name, (_, state, _) in CASES.items()
    }


async def test_the_state_follows_each_step_of_a_repair(cluster):
    host = cluster.host
    await cluster.add(ingress("shop"))
    await until_state(host, "shop", "down", "does not exist")
    await cluster.add(service("shop"))
    await until_state(host, "shop", "down", "matches no running pod")
    await cluster.add(deployment("shop", replicas=0))
    await until_state(host, "shop", "stopped")
    await cluster.api.patch("apps/v1/Deployment", "default", "shop", {"spec": {"replicas": 1}})
    await until_state(host, "shop", "starting", "its pod is not created yet")
    [created] = await cluster.add(unready_pod("shop", {"waiting": {"reason": "ContainerCreating"}}, phase="Pending"))
    await until_state(host, "shop", "starting", "ContainerCreating")
    await cluster.add(warning(created, "FailedMount", 'secret "tls" not found'))
    await until_state(host, "shop", "down", 'FailedMount: secret "tls" not found')
    await cluster.delete("Pod", "shop-abc-x")
    await cluster.add(endpoints("shop", "node-1"))
    await until_state(host, "shop", "ready")


async def test_a_probe_that_keeps_failing_turns_starting_into_down_without_any_change(cluster, monkeypatch):
    monkeypatch.setattr(backends, "START_TIME", 4.0)
    *_, created = await cluster.add(*broken("shop"))
    await cluster.add(warning(created, "Unhealthy", "Readiness probe failed: password=hunter2 is wrong"))
    report = await until_state(cluster.host, "shop", "down", "Readiness probe failed")
    assert "hunter2" not in report.reason


async def test_a_crash_names_the_liveness_probe_that_has_caused_it(cluster):
    *_, created = await cluster.add(*broken("shop", CRASH))
    await cluster.add(warning(created, "Unhealthy", "Liveness probe failed: 404"))
    await until_state(cluster.host, "shop", "down", "back-off 10s; Unhealthy: Liveness probe failed: 404")


async def test_one_broken_path_of_two_degrades_the_host(cluster):
    second = ingress_object("api", "shop.kairos")
    second["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/api"
    await cluster.add(*working("shop"), {**second, "status": ADDRESS})
    report = await until_state(cluster.host, "shop", "degraded", "the path /api is down: the Service default/api")
    assert [(each.path, each.state) for each in report.paths] == [("/", "ready"), ("/api", "down")]
    await cluster.delete("EndpointSlice", "shop")
    await cluster.delete("apps/v1/Deployment", "shop")
    await until_state(cluster.host, "shop", "down")


async def test_a_ready_pod_on_a_dead_node_does_not_count(cluster):
    host = cluster.host
    await cluster.add(*working("shop", node="node-2"), *working("blog")[:3], endpoints("blog", "node-1", "node-2"))
    node = await cluster.api.get("Node", "", "node-2")
    records = NodeRecords(host.kubeconfig.get_secret_value())
    await records.store({"node-2": Record(uid=node["metadata"]["uid"], machine=WORKER.peer)})
    await until_state(host, "shop", "ready")

    host.others = [replace(WORKER, alive=False)]
    host.wake()
    await until_state(host, "shop", "unknown", "the machine of its node node-2 does not answer")
    await until_state(host, "blog", "ready")

    cluster.store._advanced["node-2"] -= 7200  # its last heartbeat
    await until_state(host, "shop", "down", "its node node-2 is not ready: Kubelet stopped posting")
    await until_state(host, "blog", "degraded", "1 pod is ready, but not pod blog-1")


@pytest.mark.parametrize("status", [ADDRESS, {}])
async def test_no_application_works_while_the_ingress_controller_has_no_ready_pod(cluster, status):
    await cluster.delete("Service", "controller")
    labels = {"app.kubernetes.io/name": "traefik"}
    controller = unready_pod("traefik", PULL_ERROR)
    controller["metadata"]["labels"] |= labels
    await cluster.add(*working("shop"), {**service("traefik", selector=labels), "status": status}, controller)
    report = await until_state(cluster.host, "shop", "down", "the ingress controller has no ready pod: pod traefik")
    assert report.remedy == "kubectl describe pod -n default traefik-abc-x"
    await cluster.add(endpoints("traefik", "node-1"))
    await until_state(cluster.host, "shop", "ready")


async def test_no_application_is_ready_once_the_ingress_controller_is_gone(cluster):
    await cluster.add(*working("shop"), *broken("blog", PULL_ERROR))
    await until_state(cluster.host, "shop", "ready")
    await cluster.delete("Service", "controller")
    await until_state(cluster.host, "shop", "unknown", "no ingress controller has a Service")
    assert "controller" not in (await until_state(cluster.host, "blog", "down", "ErrImagePull")).reason


@pytest.mark.parametrize(
    ("services", "reach", "state"),
    [
        ([], Reach.UNTESTED, "unknown"),
        ([], Reach.OPEN, "ready"),
        ([], Reach.SILENT, "unknown"),
        ([], Reach.REFUSED, "down"),
        ([State.READY], Reach.UNTESTED, "ready"),
        ([State.READY], Reach.SILENT, "unknown"),
        ([State.READY], Reach.REFUSED, "unknown"),
        ([State.UNKNOWN, State.DOWN], Reach.OPEN, "unknown"),
    ],
)
def test_an_ingress_controller_is_ready_only_with_evidence(services, reach, state):
    controller = judge_controller([backends.Verdict(state=each) for each in services])
    assert with_reach(controller, reach).state == state


async def test_a_broken_load_balancer_with_another_address_is_not_the_controller(cluster):
    elsewhere = {"loadBalancer": {"ingress": [{"ip": "10.1.0.9"}]}}
    await cluster.add({**service("game", type="LoadBalancer"), "status": elsewhere}, ingress("game"), *working("shop"))
    await until_state(cluster.host, "game", "down")
    await until_state(cluster.host, "shop", "ready")


async def test_every_member_names_what_is_down_until_it_works_again(cluster, monkeypatch):
    monkeypatch.setattr(outages, "GRACE", 0.2)
    monkeypatch.setattr(outages, "RECOVERY", 0.1)
    monkeypatch.setattr(outages, "REWORD", 0.1)
    laptop = Laptop(cluster.host)
    job = AppsJob()
    await job.run(laptop)
    await cluster.add(*working("blog"), *broken("shop", PULL_ERROR))
    report = await until_state(laptop, "shop", "down", "ErrImagePull")
    expected = [(Severity.WRONG, f"shop.kairos is down: {report.reason}", report.remedy)]
    await until(lambda: [(each.verdict, each.message, each.remedy) for each in job.examine()] == expected)
    assert job.facts() == {"down": "shop.kairos"}

    laptop.others = [replace(cluster.host.me, alive=False)]
    assert job.facts() == {}, "an offline master's entry may no longer be true"

    await cluster.delete("networking.k8s.io/v1/Ingress", "blog")
    await cluster.delete("networking.k8s.io/v1/Ingress", "shop")
    await until(lambda: not cluster.host.published(HEALTH))


async def test_a_master_that_cannot_list_the_pods_claims_nothing(cluster, monkeypatch):
    monkeypatch.setattr(monitor, "BLIND_TIME", 0.1)
    monkeypatch.setattr(monitor, "ANSWER_TIME", 0.1)
    cluster.host.publish(HEALTH, {"hosts": [["shop.kairos", "down", "", ""]], "down": 1})
    cluster.broken.add("pods")
    await cluster.add(*working("shop"))
    await until_state(cluster.host, "shop", "unknown", "it cannot list the objects of the kind Pod")
    await until(lambda: not cluster.host.published(HEALTH))
    assert "applications-unchecked" in [each.code for each in cluster.host.jobs["apps"].examine()]
    cluster.broken.clear()
    await until_state(cluster.host, "shop", "ready")


async def test_a_master_that_has_become_a_worker_does_not_report_that_it_cannot_list(cluster, monkeypatch):
    monkeypatch.setattr(monitor, "BLIND_TIME", 0.1)
    cluster.broken.add("pods")
    await cluster.add(*working("shop"))
    job = cluster.host.jobs["apps"]
    await until(lambda: "applications-unchecked" in [each.code for each in job.examine()])
    cluster.host.engine_state = EngineState.READY
    cluster.host.kubeconfig = None
    assert "applications-unchecked" not in [each.code for each in job.examine()]


async def test_an_application_with_huge_names_hides_no_other(cluster):
    claims = [f"{n}{'🐘' * 490}" for n in range(60)]
    cluster.add_at_once([*working("blog"), *working("huge", *claims)])
    laptop = Laptop(cluster.host)
    await until_state(laptop, "huge", "ready", is_complete=lambda report: report.workloads)
    await until_state(laptop, "blog", "ready")
    assert [each.state for each in await read_reports(laptop)] == ["ready", "ready"]


async def test_a_pod_that_an_operator_has_labelled_still_shows_its_claim(cluster):
    primary = pod("db-0", template("db", "data"), "StatefulSet db")
    primary["metadata"]["labels"]["role"] = "primary"
    await cluster.add(stateful_set("db", [], "data"), primary)
    await cluster.add(ingress("db"), service("db", selector={"role": "primary"}), endpoints("db", "node-1"))
    report = await until_state(cluster.host, "db", "ready", is_complete=lambda report: report.claims)
    assert (report.workloads, report.claims) == (("StatefulSet default/db",), ("default/data",))


async def test_questions_cost_no_request_and_a_change_only_its_own_work(cluster, monkeypatch):
    names = [f"app-{n}" for n in range(250)]
    judged = []
    monkeypatch.setattr(monitor, "judge", lambda facts: judged.append(facts.name) or backends.judge(facts))
    cluster.add_at_once([item for name in names for item in working(name)])
    laptop = Laptop(cluster.host)
    await until_state(laptop, names[-1], "ready")
    await until(lambda: cluster.watches["events"])
    before = cluster.lists.copy(), cluster.watches.copy()
    judged.clear()

    await cluster.add(unready_pod("app-7", PULL_ERROR))
    await until_state(laptop, "app-7", "degraded")
    reports = await read_reports(laptop)
    assert sorted(each.host for each in reports) == sorted(f"{name}.kairos" for name in names)
    assert judged == ["app-7"]
    assert (cluster.lists, cluster.watches) == before


class Volumes(Job):
    work = ()

    async def run(self, host):
        pass

    def activities(self):
        return self.work


async def test_an_application_is_not_down_while_the_move_of_its_volume_runs(cluster, monkeypatch):
    monkeypatch.setattr(monitor, "RECHECK", 0.05)
    move = Activity(kind="volume-move", title="Move of the volume", message="copying", claims=("default/shop-data",))
    volumes = cluster.host.jobs["volumes"] = Volumes()
    volumes.work = [move]
    for name in ("shop", "wiki"):
        waiting = unready_pod(name, node="", phase="Pending", condition=UNSCHEDULABLE)
        await cluster.add(ingress(name), service(name), deployment(name, f"{name}-data"), waiting)
    await until_state(cluster.host, "shop", "starting", "Move of the volume: copying")
    await until_state(cluster.host, "wiki", "down", "0/2 nodes", is_complete=lambda report: report.claims)
    volumes.work = [replace(move, state=ActivityState.WAITING)]
    await until_state(cluster.host, "shop", "down", "Move of the volume")
    volumes.work = []
    await until_state(cluster.host, "shop", "down", "0/2 nodes")
