"""The job `apps` and the peer service `apps`. They load their code only where it is needed."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from kairos_apps.lan_only import examine_lan_only
from kairos_apps.listing import (
    NOT_SERVED,
    TOPIC,
    WORKLOAD_HEALTH,
    Outage,
    health_entry,
    outages_in,
    responsible_master,
)
from kairos_core import ControlError, Finding, JobHost, PeerService, Severity, Stream, VpnSettings
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_sdk.text import clean
lazy from kairos_apps.master import IngressPublisher
lazy from kairos_apps.monitor import Monitor

_OUTAGES = "outages"
"""The check for a problem of one application. The health summary ignores it, even if it is wrong."""

_WORKLOADS = "workloads"

_OUTAGE = FindingKind("application-outage")
_HOST_DOWN = replace(_OUTAGE, notifies_as_note=True)  # the same code, so a new reason does not make a new problem
_WORKLOAD_DOWN = FindingKind("workload-down", notifies_as_note=True)
_CRON_JOB_FAILED = FindingKind("cronjob-failed", notifies_as_note=True)
_CHART_FAILED = FindingKind("helm-chart-failed")
_MORE_DOWN = FindingKind("more-workloads-down", notifies_as_note=True)
_BLIND = FindingKind("applications-unchecked", is_per_machine=True, notifies_as_note=True)

_CA_EXPIRING = FindingKind("https-ca-expiring", cause=Cause.NONE)


class AppsJob(JobWithParts):
    """On a master, publishes the Ingresses, renews their certificates and watches the workloads.

    Every member reports the problems.
    """

    name = TOPIC

    def __init__(self, vpn: VpnSettings | None = None) -> None:
        self._pool = (vpn or VpnSettings()).pool
        self._host: JobHost | None = None
        self._publisher: IngressPublisher | None = None
        self._monitor: Monitor | None = None

    def start_parts(self, supervisor: Supervisor) -> None:
        self._host = supervisor.host
        if not supervisor.host.is_bridge:
            supervisor.start("start", partial(self._start_on_master, supervisor))

    async def _start_on_master(self, supervisor: Supervisor) -> None:
        host = supervisor.host
        await host.wait_until(lambda: host.kubeconfig)
        self._publisher = IngressPublisher(host)
        supervisor.add("ingresses", self._publisher)
        supervisor.start("monitor", partial(self._run_monitor, host, self._publisher))

    async def _run_monitor(self, host: JobHost, publisher: IngressPublisher) -> None:
        """Begin with a new monitor each time, because the verdicts of one that has failed are outdated."""
        self._monitor = Monitor(host, publisher)
        try:
            await self._monitor.run()
        finally:
            self._monitor = None

    async def reports(self, after: str, name: str) -> Mapping[str, Any]:
        """Return a page of the reports on the applications. Raises KairosError."""
        if self._publisher is None or self._monitor is None:
            raise ControlError("it has not listed the Ingresses yet")
        if self._publisher.is_current and not self._publisher.states:
            return {"reports": [], "next": ""}
        return await self._monitor.page(after, name)

    def examine(self) -> Sequence[Finding]:
        if self._host is None:
            return ()
        entry = health_entry(self._host)
        outages = outages_in(entry)
        findings = list(map(_outage_finding, outages))
        if (more := _count(entry, "down") + _count(entry, "degraded") - len(outages)) > 0:
            message = f"{more} more applications are down or degraded"
            verdict = Severity.WRONG if _count(entry, "down") > len(outages) else Severity.NOTE
            findings.append(Finding(_OUTAGES, verdict, message, Command("kairos open"), code="more-outages"))
        findings += _notes_in(health_entry(self._host, WORKLOAD_HEALTH))
        is_ready_master = self._host.kubeconfig is not None  # the monitor outlasts the role
        if is_ready_master and self._monitor and (reason := self._monitor.blindness):
            message = f"this master does not know the state of the applications, because {reason}"
            findings.append(Finding("applications", Severity.NOTE, message, Command("kairos engine logs"), kind=_BLIND))
        findings += examine_lan_only(self._host, self._pool)
        broken = {(NOT_SERVED, each.host) for each in outages}  # the outage gives this problem as its reason
        problems = _problems_in(responsible_master(self._host)[1])
        return [*findings, *(each for each in problems if (each.code, each.subject) not in broken)]

    def facts(self) -> Mapping[str, str]:
        if self._host is None:
            return {}
        entry = health_entry(self._host)
        names = _hosts_down(entry)
        more = _count(entry, "down") - len(names)
        names += _hosts_down(health_entry(self._host, WORKLOAD_HEALTH))
        if not names:
            return {}
        rest = f" and {more} more" if more > 0 else ""
        return {"down": f"{', '.join(names)}{rest}"}


def _hosts_down(entry: Mapping[str, Any]) -> list[str]:
    return [each.host for each in outages_in(entry) if each.state == "down" and not each.workload_kind]


def _outage_finding(outage: Outage) -> Finding:
    from kairos_sdk.findings import read_details

    details = read_details(outage.details, outage.remedy, code=_OUTAGE.code, subject=outage.host)
    verdict = Severity.WRONG if outage.state == "down" else Severity.NOTE
    return Finding(_OUTAGES, verdict, f"{outage.host} is {outage.state}: {outage.reason}", outage.remedy, **details)


def _notes_in(entry: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield the findings of the topic WORKLOAD_HEALTH. Most are notes, so that they change no exit code."""
    outages = outages_in(entry)
    for outage in outages:
        note = replace(_outage_finding(outage), verdict=Severity.NOTE)
        if outage.workload_kind == "CronJob":
            message = f"{outage.host} has failed: {outage.reason}"
            yield replace(note, check=_WORKLOADS, message=message, kind=_CRON_JOB_FAILED)
        elif outage.workload_kind == "Job":
            message = f"the {outage.host} of a HelmChart fails: {outage.reason}"
            yield replace(note, verdict=Severity.WRONG, message=message, kind=_CHART_FAILED)
        elif outage.workload_kind:
            yield replace(note, check=_WORKLOADS, kind=_WORKLOAD_DOWN)
        elif outage.state == "down":
            yield replace(note, kind=_HOST_DOWN)
        else:
            yield note
    if (more := _count(entry, "down") - len(outages)) > 0:
        message = f"{more} more workloads or applications are down"
        remedy = Remedy(Command("kairos open"), " && ", Command("kubectl get pods,jobs -A"))
        yield Finding(_WORKLOADS, Severity.NOTE, message, remedy, kind=_MORE_DOWN)


def _problems_in(entry: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield the problems that a master has published with the list of applications."""
    if not entry.get("problems"):
        return
    from kairos_sdk.findings import read_details, with_details

    with suppress(TypeError, ValueError):
        for (message, text), reported in with_details(entry["problems"], entry.get("details")):
            remedy = clean(text, 400)
            details = read_details(reported, remedy)
            is_wrong = isinstance(reported, dict) and reported.get("is_wrong") is True
            verdict = Severity.WRONG if is_wrong else Severity.NOTE
            check = _OUTAGES if is_wrong and details["subject"] else "applications"
            kind = _CA_EXPIRING if details["code"] == _CA_EXPIRING.code else None
            yield Finding(check, verdict, clean(message, 400), remedy, kind=kind, **details)


def _count(entry: Mapping[str, Any], state: str) -> int:
    value = entry.get(state)
    return value if isinstance(value, int) else 0


async def answer_request(host: JobHost, request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Answer a request that `report_requests.py` describes. Raises KairosError."""
    job = host.job(TOPIC)
    if not isinstance(job, AppsJob):
        raise ControlError(f"it does not run the job {TOPIC!r}")
    if request.get("request") != "reports":
        raise ControlError("the Kairos version on this machine does not know the request. Upgrade Kairos")
    after = clean(request.get("after"), 1000)
    return await job.reports(after, clean(request.get("host"), 300))


class AppsService(PeerService):
    """Gives every member the reports on the applications, as the plugin `volumes` gives it the claims."""

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_sdk.peers.messages import answer

        await answer(stream, lambda request: answer_request(host, request))
