"""Keeps the report on each host up to date on a master, and names the broken hosts and workloads in the ledger."""

from __future__ import annotations

import asyncio
import heapq
import json
import logging
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from kairos_apps.backends import Verdict, judge, judge_workload
from kairos_apps.derived import Derived
from kairos_apps.host_reports import judge_controller, report_of, web_port, with_failed_probe, with_reach
from kairos_apps.listing import HEALTH, WORKLOAD_HEALTH
from kairos_apps.observations import Observations
from kairos_apps.outages import Outages
from kairos_apps.prober import Prober
from kairos_apps.probes import probe_of
from kairos_apps.report import PAGE, Report, State, matching
from kairos_apps.states import HostState
from kairos_apps.workloads import ChartJob, CronJob, WorkloadKey, judge_chart_job, judge_cron_job
from kairos_core import JobHost
from kairos_core.interfaces.job import ActivityState
from kairos_core.model import Command, Remedy
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.entries import publish_entry

if TYPE_CHECKING:
    from kairos_apps.master import IngressPublisher

ANSWER_TIME = 2.5
"""Seconds that a request waits for the lists and the reports. Its caller gives up a second later."""

PAGE_BYTES = 200_000
"""Bytes of JSON in a page of reports. A message may have 256 KiB."""

ROW_BYTES = 16_000
"""Bytes of JSON above which a report loses its lists. With long names, one could fill more than a message."""

SLICE = 0.005
"""Seconds of work after which the agent's other tasks get their turn."""

ROUNDS = 5
"""Rounds of work that a new host needs: for itself, its controller and a port, and then back again."""

BLIND_TIME = 30.0
"""Seconds without current lists after which a master withdraws its entry, because it may no longer be true."""

RECHECK = 5.0
"""Seconds between two looks at a move or a restore that keeps an application's pods away."""

_READY = Verdict(state=State.READY)
_UNCHECKED = Verdict(state=State.UNKNOWN, reason="the master has not checked it yet")

logger = logging.getLogger(__name__)


class _Port(NamedTuple):
    namespace: str
    service: str
    port: str

    def __str__(self) -> str:
        return f"Service {self.namespace}/{self.service}"


class _Controller(NamedTuple):
    addresses: tuple[str, ...]


class Monitor:
    """Derives a `Verdict` for each `_Port`, `_Controller` and `WorkloadKey`, and a `Report` for each host's key."""

    def __init__(self, host: JobHost, publisher: IngressPublisher) -> None:
        self._host = host
        self._publisher = publisher
        self._changed = asyncio.Event()
        self._settled = asyncio.Event()
        self._derived = Derived(self._compute)
        self._observations = Observations(host, self._derived, self._wake)
        self._prober = Prober(host, self._on_probe)
        self._outages = {
            topic: Outages(host.cluster_entries(topic).get(host.me.peer), time.monotonic())
            for topic in (HEALTH, WORKLOAD_HEALTH)
        }
        self._states: Sequence[HostState] = ()
        self._hosts: dict[str, HostState] = {}
        self._expiries: dict[_Port | WorkloadKey, float] = {}
        self._blind_since: float | None = None

    async def run(self) -> None:
        """Work until cancelled."""
        async with AsyncExitStack() as stack:
            await self._observations.start(stack)
            self._publisher.listeners.append(self._wake)
            stack.callback(self._publisher.listeners.remove, self._wake)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            tasks.create_task(self._follow_members())
            tasks.create_task(self._prober.run())
            while True:
                self._changed.clear()
                pause = await self._update()
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause):
                        await self._changed.wait()

    async def page(self, after: str, name: str) -> dict[str, Any]:
        """Return the reports after a key, or those that match a name. Raises OperationError if they are outdated."""
        if not after or self._error:  # in a busy cluster, a wait for each page would add up
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_TIME):
                    await self._settled.wait()
        if error := self._error:
            raise OperationError(error)
        keys = [key for key in self._hosts if key > after]
        if name:
            hosts = {each.host for each in matching(map(self._report, keys), name)}
            keys = [key for key in keys if self._hosts[key].host in hosts]
        rows: list[dict[str, Any]] = []
        size = 0
        last = after
        for key in heapq.nsmallest(PAGE, keys):
            row, length = _encode(self._probed_report(key))
            size += length
            if size > PAGE_BYTES:
                break
            rows.append(row)
            last = key
        return {"reports": rows, "next": last if len(rows) < len(keys) else ""}

    @property
    def blindness(self) -> str:
        """Why this master has withdrawn its entries, or ""."""
        is_lasting = self._blind_since is not None and time.monotonic() >= self._blind_since + BLIND_TIME
        return self._observations.error if is_lasting else ""

    @property
    def _error(self) -> str:
        return self._observations.error if self._publisher.is_current else "it cannot list the Ingresses"

    def _wake(self) -> None:
        self._settled.clear()
        self._changed.set()

    def _on_probe(self, key: str) -> None:
        if key in self._hosts:
            self._derived.add(key)
            self._wake()

    async def _follow_members(self) -> None:
        async for _ in self._host.changes():
            self._observations.find_silent_nodes()

    async def _update(self) -> float | None:
        """Catch up with the changes, and return the seconds until the next update is due without one."""
        if self._error:
            return self._wait_for_lists()
        self._blind_since = None
        self._take_in_hosts()
        self._take_in_workloads()
        self._expire()
        for _ in range(ROUNDS):
            await self._work_off_backlog()
        now = time.monotonic()
        explained = {name for each in self._outages.values() for name in each.blamed(now)}
        for topic, outages in self._outages.items():
            outages.update(now, explained)
            publish_entry(self._host, topic, outages.entry)
        if self._derived.backlog:
            return 0
        if not self._changed.is_set():
            self._settled.set()
        pauses = [each - time.time() for each in self._expiries.values()]
        for outages in self._outages.values():
            if (deadline := outages.deadline) is not None:
                pauses.append(deadline - time.monotonic())
        return min(pauses, default=None)

    def _wait_for_lists(self) -> float | None:
        if self._blind_since is None:
            self._blind_since = time.monotonic()
        left = self._blind_since + BLIND_TIME - time.monotonic()
        if left > 0:
            return left
        for topic in self._outages:
            publish_entry(self._host, topic, None)
        return None

    def _take_in_hosts(self) -> None:
        if self._publisher.states is self._states:
            return
        self._states = self._publisher.states
        before = self._hosts
        self._hosts = {_key_of(each): each for each in self._states}
        for key in before.keys() - self._hosts.keys():
            self._derived.remove(key)
            self._prober.want(key, None)
            for outages in self._outages.values():
                outages.observe(key, None, time.monotonic())
        for key, state in self._hosts.items():
            if before.get(key) != state:
                self._derived.add(key)

    def _take_in_workloads(self) -> None:
        for key in self._observations.take_changed_workloads():
            if self._observations.workload(key):
                self._derived.add(key)
            else:
                self._derived.remove(key)
                self._observe_workload(key, _READY)

    def _expire(self) -> None:
        unix_now = time.time()
        for key in [key for key, expiry in self._expiries.items() if expiry <= unix_now]:
            del self._expiries[key]
            if key in self._derived.values:  # it is still needed
                self._derived.add(key)

    async def _work_off_backlog(self) -> None:
        """Compute the values that are outdated now. In a busy cluster, the backlog may never be empty."""
        pause_at = time.monotonic() + SLICE
        for _ in range(self._derived.backlog):
            if not self._derived.backlog:
                break
            key = self._derived.step()
            if isinstance(key, str):
                self._observe_host(key)
            elif isinstance(key, WorkloadKey):
                self._observe_workload(key, self._derived.values[key])
            if time.monotonic() >= pause_at:
                await asyncio.sleep(0)
                pause_at = time.monotonic() + SLICE

    def _observe_host(self, key: str) -> None:
        host = self._hosts[key]
        report = self._probed_report(key)
        controller = self._derived.values.get(_Controller(host.addresses), _UNCHECKED)
        if controller.workloads and (host.addresses or not host.is_custom):  # its reason names their outage
            report = replace(report, workloads=(*report.workloads, *controller.workloads))
        wanted = WORKLOAD_HEALTH if host.is_custom or report.is_probe_failing else HEALTH
        for topic, outages in self._outages.items():
            outages.observe(key, report if topic == wanted else None, time.monotonic())

    def _observe_workload(self, key: WorkloadKey, verdict: Verdict) -> None:
        report = Report(
            host=str(key),
            namespace=key.name.partition("/")[0],
            state=verdict.state,
            reason=verdict.reason.removeprefix(f"{key}: "),
            remedy=str(verdict.remedy),
            commands=Remedy(verdict.remedy).commands,
        )
        self._outages[WORKLOAD_HEALTH].observe(report.host, report, time.monotonic())

    def _probed_report(self, key: str) -> Report:
        failure = self._prober.failure_of(key)
        return with_failed_probe(self._report(key), failure) if failure else self._report(key)

    def _report(self, key: str) -> Report:
        report: Report | None = self._derived.values.get(key)
        return report or Report(host=self._hosts[key].host, reason=_UNCHECKED.reason)

    def _compute(self, key: str | _Port | _Controller | WorkloadKey) -> Report | Verdict:
        if isinstance(key, _Port | WorkloadKey):
            return self._judge(key)
        if isinstance(key, _Controller):
            services = self._observations.controllers_at(key.addresses)
            ports = (_port_of(name, web_port(service)) for name, service in services.items())
            return judge_controller([self._verdict(each) for each in ports])
        host = self._hosts[key]
        verdicts = {each: self._verdict(_Port(each.namespace, each.service, each.port)) for each in host.backends}
        controller = self._verdict(_Controller(host.addresses))
        report = report_of(host, verdicts, controller)
        self._prober.want(key, probe_of(host, report, self._observations.controllers_at(host.addresses).values()))
        probed = with_reach(controller, self._prober.reach_of(key))
        return report if probed == controller else report_of(host, verdicts, probed)

    def _verdict(self, key: _Port | _Controller) -> Verdict:
        verdict: Verdict | None = self._derived.value_of(key)
        return verdict or _UNCHECKED

    def _judge(self, key: _Port | WorkloadKey) -> Verdict:
        unix_now = time.time()
        unix_since = self._derived.values.get(key, _UNCHECKED).unix_since or unix_now
        try:
            verdict = self._judge_facts(key, (unix_since, unix_now))
            verdict = self._as_planned(verdict, unix_now)
        except Exception:  # any user can write these objects, and they must not affect the other applications
            logger.exception("cannot check the %s", key)
            verdict = Verdict(state=State.UNKNOWN, reason="the master cannot check it; see the log of its agent")
        self._expiries.pop(key, None)
        if verdict.unix_expiry is not None:
            self._expiries[key] = verdict.unix_expiry
        if verdict.state in (State.STARTING, State.DOWN):
            verdict = replace(verdict, unix_since=unix_since)
        # A probe's output may have a secret, and all members may ask. The rest is Kubernetes' own words.
        start, mark, output = verdict.reason.partition("Unhealthy: ")
        return replace(verdict, reason=start + mark + self._host.redact(output)) if output else verdict

    def _judge_facts(self, key: _Port | WorkloadKey, times: tuple[float, float]) -> Verdict:
        if isinstance(key, _Port):
            return judge(self._observations.facts_of(*key, times))
        record = self._observations.workload(key)
        if record is None:  # it has recovered during this update
            return _READY
        facts = self._observations.facts_of_workload(record, times)
        if isinstance(record, CronJob):
            return judge_cron_job(record, self._observations.jobs_of(record), facts)
        if isinstance(record, ChartJob):
            return judge_chart_job(record, facts)
        return judge_workload(facts)

    def _as_planned(self, verdict: Verdict, unix_now: float) -> Verdict:
        """Pods that get no node while their volume is moved or restored are no outage, unless that work has stalled."""
        volumes = self._host.job("volumes")
        if volumes is None or verdict.state is not State.DOWN or verdict.nodes or not verdict.claims:
            return verdict
        work = next((each for each in volumes.activities() if set(each.claims) & set(verdict.claims)), None)
        if work is None:
            return verdict
        return replace(
            verdict,
            state=State.STARTING if work.state is ActivityState.RUNNING else State.DOWN,
            reason=f"{work.title}: {work.message}",
            remedy=Command(work.follow_command),
            unix_expiry=unix_now + RECHECK,
        )


def _encode(report: Report) -> tuple[dict[str, Any], int]:
    """Return a report for a page, and its length in JSON."""
    row = report.to_json()
    for name in ("paths", "images", "claims", "workloads", "nodes"):
        if (length := len(json.dumps(row))) <= ROW_BYTES:
            return row, length
        row[name] = []
    return row, len(json.dumps(row))


def _key_of(state: HostState) -> str:
    """Several objects may be refused the same host."""
    return state.host if state.is_accepted else f"{state.host} {state.kind} {state.namespace}/{state.name}"


def _port_of(service: str, number: int | None) -> _Port:
    namespace, _, name = service.partition("/")
    return _Port(namespace, name, str(number))
