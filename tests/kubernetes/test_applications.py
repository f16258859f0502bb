"""The answers about workloads, against the fake API server."""

import asyncio
import re
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import Member, PeerId
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.applications import follow_applications
from kairos_sdk.kubernetes.cache import cache_of
from kairos_sdk.kubernetes.machines import NodeMachines
from kairos_sdk.kubernetes.placement import placement_of
from kairos_sdk.kubernetes.pods import MAX_CLAIMS, read_pod
from kairos_sdk.kubernetes.readiness import Readiness, read_use, readiness_of
from kairos_testing.jobs import running
from kairos_testing.volumes import claim_object
from tests.kubernetes.fake_cluster import (
    REQUIRED,
    deployment,
    fake_cluster,
    pod,
    stateful_set,
    template,
    until,
    workload,
)

MANUAL = Path(__file__).parents[2] / "docs/reference/services.md"


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    with fake_cluster(tmp_path, monkeypatch) as found:
        async with keep_connections():
            yield found


async def view_of(cluster, *items):
    """Create objects, and return the view as it is then."""
    await cluster.add(*items)
    async with follow_applications(cache_of(cluster.host), lambda _: None) as view:
        await until(lambda: all(table.is_synced for table in view.tables))
        return view


def names(workloads):
    return sorted(map(str, workloads))


async def test_each_kind_of_workload_is_found_by_its_claim(cluster):
    used = template("app", "data")
    view = await view_of(
        cluster,
        deployment("web", "data"),
        pod("web-abc-1", used, "ReplicaSet web-abc"),
        deployment("idle", "data", replicas=0),
        workload("DaemonSet", "logs", used),
        workload("CronJob", "report", used),
        pod("report-29000000-x", used, "Job report-29000000"),
        pod("migrate-x", used, "Job migrate"),
        pod("done-x", used, "Job done", {"phase": "Succeeded"}),
        pod("orphan-abc-1", used, "ReplicaSet orphan-abc"),
        pod("debug", used),
        deployment("other", "other"),
    )
    found = {
        str(it.workload): (len(it.pods), it.workload.returns, it.expects_pod) for it in view.uses_of("default/data")
    }
    assert found == {
        "Deployment default/web": (1, True, True),
        "Deployment default/idle": (0, True, False),
        "DaemonSet default/logs": (0, True, True),
        "CronJob default/report": (1, True, False),
        "Pod default/migrate-x": (1, True, True),
        "Pod default/done-x": (1, True, False),
        "Pod default/orphan-abc-1": (1, True, True),
        "Pod default/debug": (1, False, False),
    }
    assert view.uses_of("other/data") == []


async def test_each_replica_of_a_stateful_set_has_its_own_claims(cluster):
    database = stateful_set("db", ["data", "wal"], "config", read_only=["config"], replicas=2)
    database["spec"]["ordinals"] = {"start": 1}
    claims = [claim_object(f"data-db-{ordinal}") for ordinal in (1, 3)]
    view = await view_of(cluster, database, *claims, pod("db-1", template("db", "data-db-1"), "StatefulSet db"))
    [use] = view.uses_of("default/data-db-1")
    assert use.claims == {"default/data-db-1": False, "default/wal-db-1": False, "default/config": True}
    assert [each.name for each in use.pods] == ["db-1"]
    assert [view.uses_of(f"default/wal-db-{n}")[0].expects_pod for n in range(4)] == [False, True, True, False]
    assert sorted(each.ordinal for each in view.uses_of("default/config")) == [1, 3]
    assert view.uses_of("default/data-db-01") == view.uses_of("default/data-db") == []


async def test_a_pod_of_an_earlier_revision_uses_a_claim_but_is_not_expected(cluster):
    view = await view_of(
        cluster, deployment("web", "new"), pod("web-abc-1", template("web", "old"), "ReplicaSet web-abc")
    )
    [use] = view.uses_of("default/old")
    assert (str(use.workload), use.expects_pod, use.claims) == ("Deployment default/web", False, {"default/old": False})


async def test_only_pods_with_claims_or_without_a_workload_stay_in_memory(cluster):
    owners = {"a": "ReplicaSet web-abc", "b": "DaemonSet logs", "c": "Job report-29000000", "d": "Job once", "e": ""}
    pods = [pod(name, template("web"), owner) for name, owner in owners.items()]
    view = await view_of(cluster, *pods, pod("f", template("web", "data"), "ReplicaSet web-abc"))
    assert [list(each.objects) for each in view.tables if each.kind == "Pod"] == [
        ["default/d", "default/e", "default/f"]
    ]


async def test_a_workload_over_a_limit_is_named_and_does_not_affect_the_others(cluster):
    claims = [f"claim-{number}" for number in range(MAX_CLAIMS + 1)]
    view = await view_of(cluster, deployment("greedy", "data", *claims[1:]), deployment("web", "data"))
    assert names(use.workload for use in view.uses_of("default/data")) == ["Deployment default/web"]
    assert view.tables[0].problems == {"default/greedy": "it has 65 claims, and Kairos reads at most 64"}


async def test_a_change_names_the_claims_from_before_and_after_it(cluster):
    await cluster.add(deployment("web", "old"), deployment("other", "other"), claim_object("data-db-0"))
    changed = set()
    async with follow_applications(cache_of(cluster.host), changed.update) as view:
        await until(lambda: all(table.is_synced for table in view.tables))
        changed.clear()
        await cluster.api.patch("apps/v1/Deployment", "default", "web", deployment("web", "new"))
        await cluster.add(stateful_set("db", ["data"], replicas=2**31 - 1))
        await until(lambda: len(changed) >= 3)
    assert changed == {"default/old", "default/new", "default/data-db-0"}


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        ("docker.io/library/redis:latest", ["a"]),
        ("redis", ["a", "b"]),
        ("redis:7", ["b"]),
        ("redis@sha256:1", ["b"]),
        ("localhost:376/shop", ["c"]),
        ("localhost:376/shop:2", []),
        ("shop:1", []),
    ],
)
async def test_workloads_are_found_by_image(cluster, image, expected):
    view = await view_of(
        cluster,
        deployment("a", container={"image": "redis"}),
        workload("CronJob", "b", template("b", initContainers=[{"image": "library/redis:7@sha256:1"}])),
        pod("c", template("c", container={"image": "localhost:376/shop:1"})),
    )
    assert sorted(each.name for each in view.with_image(image)) == expected


def service(name, selector):
    return {"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": {"selector": selector}}


def ingress(name, host, *services):
    paths = [{"backend": {"service": {"name": each}}} for each in services]
    spec = {"rules": [{"host": host, "http": {"paths": paths}}]}
    metadata = {"namespace": "default", "name": name}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}


async def test_workloads_are_found_behind_services_and_hosts(cluster):
    view = await view_of(
        cluster,
        deployment("web"),
        stateful_set("db", []),
        pod("debug", template("debug")),
        *(service(name, {"app": name}) for name in ("web", "debug")),
        service("first", {"statefulset.kubernetes.io/pod-name": "db-0"}),
        service("external", None),
        ingress("shop", "shop.kairos", "web", "first"),
        ingress("others", "*.kairos", "debug"),
    )
    assert names(await view.behind_service("default", "web")) == ["Deployment default/web"]
    assert await view.behind_service("default", "external") == await view.behind_service("default", "none") == []
    assert names(await view.behind_host("Shop.kairos.")) == ["Deployment default/web", "StatefulSet default/db"]
    assert names(await view.behind_host("wiki.kairos")) == ["Pod default/debug"]
    assert await view.behind_host("a.b.kairos") == []


@pytest.mark.parametrize(
    ("probes", "seconds"),
    [
        ([], None),
        ([{"exec": {}}], 21),
        ([{"failureThreshold": 1, "timeoutSeconds": 2}], 2),
        ([{"exec": {}}, {"periodSeconds": 1, "timeoutSeconds": 4}], 12),
    ],
)
def test_the_shortest_liveness_probe_limits_a_pause(probes, seconds):
    sidecars = [{"restartPolicy": "Always", "livenessProbe": each} for each in probes]
    assert read_pod(pod("a", template("a", initContainers=sidecars))).template.pause_limit == seconds


async def allowed_nodes(cluster, view, claim):
    found = await placement_of(cluster.api, view.uses_of(f"default/{claim}"))
    return {name: each.why for name, each in found.items()}


async def test_a_replica_avoids_its_twin_but_not_the_pod_that_it_replaces(cluster):
    for name in "abc":
        cluster.add_node(name)
    term = {"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": "kubernetes.io/hostname"}
    rules = {"affinity": {"podAntiAffinity": {REQUIRED: [term]}}, "container": {"resources": {"requests": {"cpu": 3}}}}
    pods = [
        pod(f"db-{n}", template("db", f"data-db-{n}", nodeName=node, **rules), "StatefulSet db")
        for n, node in enumerate("ab")
    ]
    view = await view_of(cluster, stateful_set("db", ["data"], replicas=3, **rules), *pods)
    assert [name for name, why in (await allowed_nodes(cluster, view, "data-db-0")).items() if not why] == ["a", "c"]
    assert [name for name, why in (await allowed_nodes(cluster, view, "data-db-2")).items() if not why] == ["c"]


async def test_placement_follows_a_changed_template_and_ignores_finished_and_invalid_pods(cluster):
    cluster.add_node("a", "disk=hdd")
    cluster.add_node("b", "disk=ssd")
    old = template("web", "data", nodeName="a", nodeSelector={"disk": "hdd"})
    large, invalid = (template("x", nodeName="b", container={"resources": {"limits": {"cpu": n}}}) for n in (9, "?"))
    view = await view_of(
        cluster,
        deployment("web", "data", nodeSelector={"disk": "ssd"}),
        pod("web-abc-1", old, "ReplicaSet web-abc"),
        pod("large", large, status={"phase": "Failed"}),
        pod("invalid", invalid),
    )
    why = "Deployment default/web: the node lacks the label disk=ssd of its nodeSelector"
    assert await allowed_nodes(cluster, view, "data") == {"a": why, "b": ""}


async def test_a_workload_that_cannot_be_read_suits_no_node_and_says_why(cluster):
    cluster.add_node("a")
    view = await view_of(cluster, deployment("web", "data", container={"resources": {"limits": {"cpu": "1e999"}}}))
    why = "cannot read the Deployment default/web: '1e999' is not a quantity"
    assert await allowed_nodes(cluster, view, "data") == {"a": why}


async def test_a_daemon_set_is_not_tied_to_the_node_of_its_pod_and_tolerates_a_cordon(cluster):
    for name in "ab":
        cluster.add_node(name)
    cluster.store.cordon("b")
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}
    tied = template("logs", "data", nodeName="a", affinity={"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [term]}}})
    view = await view_of(
        cluster, workload("DaemonSet", "logs", template("logs", "data")), pod("x", tied, "DaemonSet logs")
    )
    assert await allowed_nodes(cluster, view, "data") == {"a": "", "b": ""}
    assert await allowed_nodes(cluster, view, "unused") == {"a": "", "b": "the node is cordoned"}


def waiting(reason, message="", field="containerStatuses", **more):
    return {"phase": "Pending", field: [{"state": {"waiting": {"reason": reason, "message": message}}}], **more}


def condition(kind, status, reason="", message=""):
    return [{"type": kind, "status": status, "reason": reason, "message": message}]


def warning(item, reason, message):
    return {
        "kind": "Event",
        "metadata": {"namespace": "default", "name": reason.lower()},
        "involvedObject": {"uid": item["metadata"]["uid"]},
        "type": "Warning",
        "reason": reason,
        "message": message,
    }


CRASHED = {"name": "main", "restartCount": 1, "state": {"terminated": {"reason": "Error", "exitCode": 3}}}


@pytest.mark.parametrize(
    ("status", "is_stuck", "reason"),
    [
        (
            {"conditions": condition("PodScheduled", "False", "Unschedulable", "0/3 nodes")},
            True,
            "Unschedulable: 0/3 nodes",
        ),
        (waiting("ImagePullBackOff", "no\n\x1b[2Jway"), True, "ImagePullBackOff: no ?[2Jway"),
        (waiting("CrashLoopBackOff", field="initContainerStatuses"), True, "CrashLoopBackOff"),
        ({"phase": "Running", "containerStatuses": [CRASHED]}, True, "Error (container main, exit code 3)"),
        (waiting("ContainerCreating"), True, "FailedMount: no such path"),
        (
            waiting("ContainerCreating", conditions=condition("PodReadyToStartContainers", "True")),
            False,
            "ContainerCreating",
        ),
        ({"phase": "Running"}, False, "Unhealthy: Readiness probe failed"),
    ],
    ids=range(7),
)
async def test_a_pod_that_is_not_ready_is_explained(cluster, status, is_stuck, reason):
    [created] = await cluster.add(pod("db", template("db", "data", nodeName="a"), status=status))
    events = warning(created, "FailedMount", "no such path"), warning(created, "Unhealthy", "Readiness probe failed")
    view = await view_of(cluster, *events)
    found = await readiness_of(cluster.api, view.uses_of("default/data"))
    assert (found.is_ready, found.is_stuck, found.reason) == (False, is_stuck, f"db: {reason}")


async def test_every_workload_that_expects_a_pod_must_have_one(cluster):
    async def readiness(*items):
        return await readiness_of(cluster.api, (await view_of(cluster, *items)).uses_of("default/data"))

    used = template("web", "data", nodeName="a")
    assert (await readiness(deployment("idle", "data", replicas=0))).reason == "there is no pod"
    ignored = pod("done", used, status={"phase": "Failed"}), pod("going", used, status={}, deletionTimestamp="now")
    assert await readiness(pod("debug", used), *ignored) == Readiness(is_ready=True, is_scheduled=True)
    missing = Readiness(is_ready=False, is_scheduled=False, reason="StatefulSet default/db: its pod is not created yet")
    [database] = await cluster.add(stateful_set("db", [], "data"))
    assert await readiness() == missing
    forbidden = replace(missing, is_stuck=True, reason="StatefulSet default/db: FailedCreate: forbidden")
    assert await readiness(warning(database, "FailedCreate", "forbidden")) == forbidden
    web = deployment("web", "data") | {
        "status": {"conditions": condition("ReplicaFailure", "True", "FailedCreate", "quota")}
    }
    assert await readiness(web) == replace(forbidden, reason="Deployment default/web: FailedCreate: quota")


async def test_the_pods_of_a_workload_without_claims_are_read_on_demand(cluster):
    pods = pod("web-abc-1", template("web"), "ReplicaSet web-abc", waiting("ErrImagePull")), pod("x", template("web"))
    view = await view_of(cluster, deployment("web"), *pods)
    use = await read_use(cluster.api, view.workload("Deployment", "default", "web"))
    assert (await readiness_of(cluster.api, [use])).reason == "web-abc-1: ErrImagePull"
    alone = await read_use(cluster.api, view.workload("Pod", "default", "x"))
    assert (await readiness_of(cluster.api, [alone])).is_ready


def test_only_a_successor_that_the_administrator_has_named_takes_over_a_record():
    old, new = (PeerId(bytes([number]) * 32) for number in (1, 2))
    namesake = Member(new, node="two")
    successor = replace(namesake, predecessors=(old,))
    for member, expected in ((namesake, None), (successor, successor)):
        machines = NodeMachines({"two": "uid"}, {"two": ("uid", old)}, [member])
        assert (machines.machine_of("two"), machines.is_gone("two")) == (expected, expected is None)


async def test_the_example_in_the_manual_reports_a_workload_that_is_not_ready(cluster, caplog):
    example = {}
    [code] = [each for each in re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL) if "uses_of" in each]
    exec(code, example)
    await cluster.add(pod("db", template("db", "data"), status=waiting("ErrImagePull")))
    async with running(example["StuckPods"](), cluster.host):
        await until(lambda: caplog.messages)
        await asyncio.sleep(0)
    assert caplog.messages[0] == "default/data is not in use: db: ErrImagePull"
