"""Which workloads a master reports. The fake API server has no controllers, so the tests play them."""

import asyncio

import pytest
from kairos_apps import monitor, observations, outages, workloads
from kairos_apps.job import AppsJob

from kairos_core import ClusterInfo
from kairos_core.interfaces.job import Activity, Job
from kairos_core.kubernetes.connections import keep_connections
from kairos_testing.jobs import running
from kairos_testing.kubernetes.ingress import ingress_object
from tests.kubernetes.application_objects import (
    ADDRESS,
    CRASH,
    PULL_ERROR,
    UNSCHEDULABLE,
    broken,
    cron_job,
    endpoints,
    job_of,
    running_deployment,
    service,
    unready_pod,
)
from tests.kubernetes.fake_cluster import deployment, fake_cluster, pod, stateful_set, template, workload

PAST = "2020-01-01T00:00:00Z"
FUTURE = "2100-01-01T00:00:00Z"


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    for name in ("GRACE", "RECOVERY", "REWORD"):
        monkeypatch.setattr(outages, name, 0.05)
    with fake_cluster(tmp_path, monkeypatch) as cluster:
        host = cluster.host
        host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({host.me.peer}))
        host.jobs["apps"] = AppsJob()
        cluster.add_node("node-1")
        async with keep_connections(), running(host.jobs["apps"], host):
            yield cluster


async def until_notified(cluster, *subjects):
    """Wait until just these subjects are worth a message, and return their findings."""
    for _ in range(3000):
        findings = cluster.host.jobs["apps"].examine()
        found = {
            each.subject: each
            for each in findings
            if each.verdict == "wrong" or (each.kind and each.kind.notifies_as_note)
        }
        if found.keys() == set(subjects):
            return [found[each] for each in subjects]
        await asyncio.sleep(0.02)
    pytest.fail(str(findings))


def failing_pod(app, owner="", state=CRASH, phase="Running", **spec):
    return pod(
        f"{app}-0", template(app, nodeName="node-1", **spec), owner, unready_pod(app, state, phase=phase)["status"]
    )


def own_domain(name):
    return {**ingress_object(name, f"{name}.example.org"), "status": ADDRESS}


async def test_each_kind_of_workload_without_a_ready_pod_is_a_note(cluster):
    await cluster.add(deployment("zero", replicas=0), deployment("new"), unready_pod("new"))
    await cluster.add(running_deployment("rollout"), unready_pod("rollout", PULL_ERROR))
    await cluster.add(failing_pod("once", restartPolicy="OnFailure"), failing_pod("bare"))
    await cluster.add(deployment("mqtt"), unready_pod("mqtt", CRASH))
    await cluster.add(stateful_set("db", []), failing_pod("db", "StatefulSet db"))
    await cluster.add(workload("DaemonSet", "log", template("log")), failing_pod("log", "DaemonSet log"))
    others = "Pod default/bare-0", "StatefulSet default/db", "DaemonSet default/log"
    for each in await until_notified(cluster, "Deployment default/mqtt", *others):
        assert (each.code, each.verdict, "CrashLoopBackOff" in each.message) == ("workload-down", "note", True)
    await cluster.api.patch_status("apps/v1/Deployment", "default", "mqtt", {"readyReplicas": 1})
    await until_notified(cluster, *others)


async def test_a_pod_that_never_becomes_ready_is_reported_without_any_change(cluster, monkeypatch):
    monkeypatch.setattr(observations, "PROGRESS_TIME", 2.0)
    await cluster.add(deployment("mqtt"), unready_pod("mqtt"))
    [finding] = await until_notified(cluster, "Deployment default/mqtt")
    assert finding.commands == ("kubectl describe pod -n default mqtt-abc-x",)


async def test_a_host_that_is_down_stands_for_its_workload(cluster):
    await cluster.add(*broken("wiki", CRASH), own_domain("blog"), *broken("blog", CRASH)[1:])
    await cluster.add(*broken("last", CRASH)[2:])
    wiki, blog, _ = await until_notified(cluster, "wiki.kairos", "blog.example.org", "Deployment default/last")
    assert (wiki.verdict, blog.verdict, blog.code) == ("wrong", "note", wiki.code)
    assert cluster.host.jobs["apps"].facts() == {"down": "wiki.kairos, blog.example.org"}
    await cluster.delete("networking.k8s.io/v1/Ingress", "blog")
    await until_notified(cluster, "wiki.kairos", "Deployment default/blog", "Deployment default/last")


async def test_a_degraded_host_does_not_hide_a_workload_and_a_failed_controller_is_no_second_problem(cluster):
    second = ingress_object("api", "blog.example.org")
    second["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/api"
    await cluster.add(second, own_domain("blog"), service("blog"), endpoints("blog", "node-1"))
    await cluster.add(*broken("api", CRASH)[1:])
    await until_notified(cluster, "Deployment default/api")
    await cluster.add(*broken("traefik", CRASH)[2:])
    await until_notified(cluster, "Deployment default/api", "Deployment default/traefik")
    await cluster.add({**service("traefik"), "status": ADDRESS})
    await until_notified(cluster, "blog.example.org")


class MovingVolumes(Job):
    claims = ("default/db",)

    async def run(self, host):
        pass

    def activities(self):
        return [Activity(kind="volume-move", title="Move", claims=self.claims)]


async def test_a_workload_is_not_down_while_its_volume_moves(cluster, monkeypatch):
    monkeypatch.setattr(monitor, "RECHECK", 0.05)
    volumes = cluster.host.jobs["volumes"] = MovingVolumes()
    for name in ("db", "mqtt"):
        await cluster.add(deployment(name, name), unready_pod(name, node="", phase="Pending", condition=UNSCHEDULABLE))
    await until_notified(cluster, "Deployment default/mqtt")
    volumes.claims = ()
    await until_notified(cluster, "Deployment default/mqtt", "Deployment default/db")


async def test_a_cron_job_is_one_problem_from_a_failed_job_until_a_later_one_succeeds(cluster):
    retrying, suspended, without_history, dump = await cluster.add(
        cron_job("retrying"),
        cron_job("suspended", suspend=True),
        cron_job("without-history", {"lastSuccessfulTime": FUTURE}),
        cron_job("dump"),
    )
    await cluster.add(job_of(retrying, 1, ""), job_of(suspended, 1, "Failed"), job_of(without_history, 1, "Failed"))
    cluster.add_at_once([job_of(dump, 1, "Failed"), job_of(dump, 2, "Failed"), job_of(dump, 3, "")])
    [finding] = await until_notified(cluster, "CronJob default/dump")
    assert (finding.code, finding.verdict, "BackoffLimitExceeded" in finding.message) == (
        "cronjob-failed",
        "note",
        True,
    )
    await cluster.add(job_of(dump, 4, "Complete"))
    await until_notified(cluster)


async def test_a_cron_job_is_reported_even_if_it_leaves_no_failed_job(cluster):
    await cluster.add(
        cron_job("running", {"lastScheduleTime": PAST, "active": [{"name": "job"}]}, failedJobsHistoryLimit=0),
        cron_job("well", {"lastScheduleTime": PAST, "lastSuccessfulTime": PAST}, failedJobsHistoryLimit=0),
        cron_job("deleted", {"lastScheduleTime": PAST}, failedJobsHistoryLimit=0),
        cron_job("pull"),
        failing_pod("pull", "Job pull-29000000", PULL_ERROR, "Pending"),
    )
    deleted, pull = await until_notified(cluster, "CronJob default/deleted", "CronJob default/pull")
    assert "was deleted" in deleted.message
    assert "ErrImagePull" in pull.message


def chart_job(*conditions):
    labels = {"helmcharts.helm.cattle.io/chart": "traefik"}
    metadata = {"namespace": "default", "name": "helm-install-traefik", "labels": labels}
    status = {"conditions": [{"type": each, "status": "True"} for each in conditions]}
    spec = {"template": template("helm")}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec, "status": status}


def helm_pod(state, restarts):
    item = unready_pod("helm", state, restartCount=restarts)
    item["metadata"] |= {"labels": chart_job()["metadata"]["labels"], "ownerReferences": []}
    item["spec"]["restartPolicy"] = "OnFailure"
    return item


async def test_a_helm_chart_is_a_problem_from_its_fifth_failure_until_it_succeeds(cluster):
    await cluster.add(chart_job(), helm_pod(CRASH, 2), *broken("other", CRASH)[2:])
    await until_notified(cluster, "Deployment default/other")
    await cluster.delete("Pod", "helm-abc-x")
    await cluster.add(helm_pod(CRASH, 4))
    _, finding = await until_notified(cluster, "Deployment default/other", "Job default/helm-install-traefik")
    assert (finding.verdict, finding.code) == ("wrong", "helm-chart-failed")
    assert finding.commands == ("kubectl logs -n default job/helm-install-traefik",)
    await cluster.delete("batch/v1/Job", "helm-install-traefik")
    await cluster.add(chart_job("Complete"))
    await until_notified(cluster, "Deployment default/other")


@pytest.mark.parametrize("items", [[chart_job("Failed")], [chart_job(), helm_pod(PULL_ERROR, 0)]])
async def test_a_helm_chart_whose_job_has_given_up_or_cannot_start_is_a_problem(cluster, monkeypatch, items):
    monkeypatch.setattr(workloads, "PROGRESS_TIME", 1.0)
    await cluster.add(*items)
    await until_notified(cluster, "Job default/helm-install-traefik")
