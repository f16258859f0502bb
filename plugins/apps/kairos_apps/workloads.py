"""Finds the workloads that have no ready pod, and the CronJobs and HelmCharts whose Jobs fail. No I/O.

Source: kubernetes.io, reference/kubernetes-api/workload-resources; k3s-io/helm-controller,
pkg/controllers/chart/chart.go.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from kairos_apps.backends import Facts, Verdict, judge_workload
from kairos_apps.report import State
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import read_pod, words_of
from kairos_sdk.kubernetes.workloads import Workload, pod_as_workload, read_workload

PROGRESS_TIME = 600.0
"""Seconds for which a workload may start without an error. It is the default progress deadline of a Deployment."""

CHART_RESTARTS = 4
"""Restarts of Helm that make a problem. They take over a minute. A few are usual while a chart waits for another."""

_CHART_LABEL = "helmcharts.helm.cattle.io/chart"

_JUDGED_ELSEWHERE = ("ReplicaSet", "StatefulSet", "DaemonSet", "Job", "Node")
"""The owners whose pods are no workloads of their own. A Node owns the static pods of the control plane."""


class WorkloadKey(NamedTuple):
    """Identifies a workload. `name` is NAMESPACE/NAME."""

    kind: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


class Unready(NamedTuple):
    """A workload that wants pods, and has no ready one. Its pods have the labels in `selector`."""

    workload: Workload
    selector: Mapping[str, str]


class CronJob(NamedTuple):
    """A CronJob that is not suspended. The times are those of its last start and its last success, or 0."""

    workload: Workload
    unix_scheduled: float
    unix_succeeded: float
    is_running: bool
    deletes_failed_jobs: bool


class ChartJob(NamedTuple):
    """A Job that installs, upgrades or deletes a HelmChart, and has not succeeded. `failure` is "" while it retries."""

    workload: Workload
    selector: Mapping[str, str]
    unix_created: float
    failure: str


Watched = Unready | CronJob | ChartJob
"""The record of a workload that needs a verdict."""


class FinishedJob(NamedTuple):
    """A Job of the CronJob with the UID `owner`. `failure` is "" if it has succeeded. Newer Jobs compare as greater."""

    unix_created: float
    name: str
    unix_finished: float
    owner: str
    failure: str


def read_unready(kind: str, item: Object) -> Unready | None:
    """Return the record of a Deployment, a StatefulSet or a DaemonSet, if it wants pods and has no ready one."""
    if item.get("status", {}).get("numberReady" if kind == "DaemonSet" else "readyReplicas"):
        return None
    workload = read_workload(kind, item)
    selector = (item["spec"].get("selector") or {}).get("matchLabels") or workload.template.labels
    return Unready(workload, selector) if workload.replicas else None


def read_single_pod(item: Object) -> Unready | None:
    """Return the record of a pod that a user or an operator has created, if it should keep running but has an error."""
    owners = item["metadata"].get("ownerReferences") or ()
    if any(each["kind"] in _JUDGED_ELSEWHERE for each in owners):
        return None
    if item.get("spec", {}).get("restartPolicy", "Always") != "Always":
        return None
    pod = read_pod(item)
    return Unready(pod_as_workload(pod), {}) if pod.is_active and pod.trouble and pod.trouble.is_stuck else None


def read_cron_job(item: Object) -> CronJob | None:
    """Return the record of a CronJob, unless it is suspended."""
    spec = item["spec"]
    status = item.get("status", {})
    if spec.get("suspend"):
        return None
    has_ttl = "ttlSecondsAfterFinished" in spec["jobTemplate"]["spec"]
    return CronJob(
        workload=read_workload("CronJob", item),
        unix_scheduled=_unix_time(status.get("lastScheduleTime")),
        unix_succeeded=_unix_time(status.get("lastSuccessfulTime")),
        is_running=bool(status.get("active")),
        deletes_failed_jobs=has_ttl or spec.get("failedJobsHistoryLimit") == 0,
    )


def read_job(item: Object) -> FinishedJob | None:
    """Return the record of a CronJob's finished Job. Failed pods do not count, because a retry may succeed."""
    metadata = item["metadata"]
    owners = [each["uid"] for each in metadata.get("ownerReferences") or () if each["kind"] == "CronJob"]
    conditions = _true_conditions(item)
    end = conditions.get("Failed") or conditions.get("Complete")
    if not owners or not end:
        return None
    unix_created = _unix_time(metadata.get("creationTimestamp"))
    return FinishedJob(
        unix_created=unix_created,
        name=metadata["name"],
        unix_finished=_unix_time(end.get("lastTransitionTime")) or unix_created,
        owner=owners[0],
        failure=(words_of(end) or "Failed") if "Failed" in conditions else "",
    )


def read_chart_job(item: Object) -> ChartJob | None:
    """Return the record of a HelmChart's Job, unless it has succeeded."""
    metadata = item["metadata"]
    chart = (metadata.get("labels") or {}).get(_CHART_LABEL)
    conditions = _true_conditions(item)
    if not chart or "Complete" in conditions:
        return None
    return ChartJob(
        workload=read_workload("Job", item),
        selector={_CHART_LABEL: chart},
        unix_created=_unix_time(metadata.get("creationTimestamp")),
        failure=(words_of(conditions["Failed"]) or "Failed") if "Failed" in conditions else "",
    )


def _true_conditions(item: Object) -> dict[str, Object]:
    return {each["type"]: each for each in item.get("status", {}).get("conditions") or () if each["status"] == "True"}


def _unix_time(text: str | None) -> float:
    return datetime.fromisoformat(text).timestamp() if text else 0.0


def judge_cron_job(cron_job: CronJob, jobs: Sequence[FinishedJob], it: Facts) -> Verdict:
    """Return "down" from the failure of a Job until a later one succeeds."""
    last = max(jobs, default=None)
    # Kubernetes keeps a failed Job after later successes, and may keep none of those.
    if last and last.failure and last.unix_finished > cron_job.unix_succeeded:
        return _failed(it, f"Job {last.name}: {last.failure}", it.command("describe", "job", last.name))
    unix_succeeded = max(cron_job.unix_succeeded, last.unix_finished if last else 0.0)
    # A Job whose image or Secret is missing never fails.
    if pending := [
        pod for pod in it.pods if pod.is_active and pod.phase == "Pending" and pod.unix_created > unix_succeeded
    ]:
        return judge_workload(replace(it, pods=pending))
    if not cron_job.deletes_failed_jobs or cron_job.unix_scheduled <= unix_succeeded:
        return Verdict(state=State.READY)
    if cron_job.is_running:  # this neither begins an outage nor ends one
        return Verdict(state=State.STARTING)
    return _failed(it, "its last Job did not succeed, and was deleted", it.command("describe", "cronjob", it.name))


def judge_chart_job(job: ChartJob, it: Facts) -> Verdict:
    """Return "down" while Helm keeps failing. By default, its Job retries a thousand times before it fails."""
    logs = Command(f"kubectl logs -n {it.namespace} job/{it.name}")
    remedy = Remedy("correct the HelmChart or its HelmChartConfig. For Helm's error, see: ", logs)
    if job.failure:
        return Verdict(state=State.DOWN, reason=job.failure, remedy=remedy)
    pods = [pod for pod in it.pods if pod.is_active]
    for pod in pods:
        if pod.trouble and pod.restarts >= CHART_RESTARTS:
            return Verdict(state=State.DOWN, reason=f"pod {pod.name}: {pod.trouble.message}", remedy=remedy)
    expiry = job.unix_created + PROGRESS_TIME
    if it.unix_now < expiry:
        return Verdict(state=State.STARTING, unix_expiry=expiry)
    # While Helm runs, its pod is ready. That neither begins an outage nor ends one.
    return judge_workload(replace(it, pods=pods)) if pods else Verdict(state=State.STARTING)


def _failed(it: Facts, reason: str, command: str) -> Verdict:
    retry = Command(f"kubectl create job -n {it.namespace} --from=cronjob/{it.name} {it.name}-{int(it.unix_since)}")
    return Verdict(state=State.DOWN, reason=reason, remedy=Remedy(command, "; to run it again: ", retry))
