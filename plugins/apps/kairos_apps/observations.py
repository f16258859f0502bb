"""Watches the Services and the workloads, and tells a `Derived` which of its values each change concerns.

Nothing is read on demand, so neither a change nor a question costs a request.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from kairos_apps.backends import Facts, NodeTrouble, Service, Slice, read_service, read_slice
from kairos_apps.derived import Derived
from kairos_apps.host_reports import is_known_controller, web_port
from kairos_apps.workloads import (
    PROGRESS_TIME,
    ChartJob,
    CronJob,
    FinishedJob,
    Unready,
    Watched,
    WorkloadKey,
    read_chart_job,
    read_cron_job,
    read_job,
    read_single_pod,
    read_unready,
)
from kairos_core import JobHost
from kairos_sdk.kubernetes.applications import follow_applications
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.machines import follow_nodes
from kairos_sdk.kubernetes.pods import Pod, read_pod
from kairos_sdk.kubernetes.readiness import WarningEvent, read_warning
from kairos_sdk.kubernetes.tables import Table
from kairos_sdk.kubernetes.workloads import Workload
from kairos_sdk.text import clean

MAX_PODS = 128
"""Pods or workloads that are looked at for one Service. With more, one namespace could keep a master busy."""

MAX_RELATED = 16
"""EndpointSlices of one Service, events of one object, or Services with one address, that are looked at."""

MAX_JOBS = 512
"""Finished Jobs of one CronJob that are looked at. By default, Kubernetes keeps four."""

_KNOWN_CONTROLLER = ("known controller",)


def _service_terms(service: Service) -> Iterator[Hashable]:
    if web_port(service):
        yield from (("address", each) for each in service.addresses)
    if is_known_controller(service):
        yield _KNOWN_CONTROLLER


def _keep_pod(item: Object) -> Pod | None:
    """The EndpointSlices have the ready pods, which are most."""
    status = item.get("status", {})
    is_ready = _ready_condition(item).get("status") == "True" and "deletionTimestamp" not in item["metadata"]
    return None if is_ready or status.get("phase") == "Succeeded" else read_pod(item)


def _pod_terms(pod: Pod) -> Iterator[Hashable]:
    """Hundreds of evicted pods must not hide an active one."""
    yield from ((pod.is_active, pod.namespace, *label) for label in pod.template.labels.items())
    if pod.is_active:
        yield "pods of", pod.namespace, *(pod.owner or ("Pod", pod.name))


def _keep_node(item: Object) -> str | None:
    ready = _ready_condition(item)
    if ready.get("status") == "True":
        return None
    return clean(ready.get("message") or ready.get("reason"), 200) or "it has no status"


def _ready_condition(item: Object) -> Object:
    return next((each for each in item.get("status", {}).get("conditions") or () if each["type"] == "Ready"), {})


_SERVICES = Query("Service", read_service, index=_service_terms)
_SLICES = Query("EndpointSlice", read_slice, index=lambda each: [("service", each.service)])
_UNREADY_PODS = Query("Pod", _keep_pod, index=_pod_terms)
_UNREADY_NODES = Query("Node", _keep_node)
_WARNINGS = Query("Event", read_warning, index=lambda each: [("events", each.uid)], fields="type=Warning")
_JOBS = Query("batch/v1/Job", read_job, index=lambda each: [("jobs", each.owner)])

_WORKLOADS: dict[str, Query[Any]] = {
    **{
        kind: Query(f"apps/v1/{kind}", partial(read_unready, kind))
        for kind in ("Deployment", "StatefulSet", "DaemonSet")
    },
    "CronJob": Query("batch/v1/CronJob", read_cron_job),
    "Job": Query("batch/v1/Job", read_chart_job),
    "Pod": Query("Pod", read_single_pod),
}
"""The workloads that need a verdict, by kind."""


class Observations:
    """Each method that returns data notes in `derived` that the current value uses it. `wake` follows each change."""

    def __init__(self, host: JobHost, derived: Derived, wake: Callable[[], None]) -> None:
        self._host = host
        self._derived = derived
        self._wake = wake
        self._tables: dict[Query[Any], Table[Any]] = {}
        self._silent_nodes: set[str] = set()
        self._changed_workloads: set[WorkloadKey] = set()

    async def start(self, stack: AsyncExitStack) -> None:
        """Watch until the stack is closed."""
        cache = cache_of(self._host)
        view = follow_applications(cache, lambda _: self._wake(), labels_changed=self._touch_labels)
        self._view = await stack.enter_async_context(view)
        self._nodes = await stack.enter_async_context(follow_nodes(cache, self.find_silent_nodes))
        queries: tuple[Query[Any], ...] = (_SERVICES, _SLICES, _UNREADY_PODS, _UNREADY_NODES, _WARNINGS, _JOBS)
        for query in (*queries, *_WORKLOADS.values()):
            self._tables[query] = await stack.enter_async_context(cache.follow(query, partial(self._on_change, query)))

    @property
    def error(self) -> str:
        """Why the observations are outdated, or "". Events only add words, so they may be missing."""
        own = (table for query, table in self._tables.items() if query is not _WARNINGS)
        failed = next((each for each in (*own, *self._view.tables) if each.error), None)
        return f"it cannot list the objects of the kind {failed.kind}: {failed.error}" if failed else ""

    def find_silent_nodes(self) -> None:
        """Note the Nodes whose machines do not answer. Kubernetes needs about a minute longer to notice."""
        offline = [each for each in self._host.cluster_members() if not each.alive and each.peer != self._host.me.peer]
        silent: set[str] = set()
        if offline:
            machines = self._nodes.machines(offline)
            silent = {node for each in offline for node in machines.nodes_of(each.peer)}
        for node in silent ^ self._silent_nodes:
            self._derived.touch(("node", node))
            self._wake()
        self._silent_nodes = silent

    def facts_of(self, namespace: str, name: str, port: str, times: tuple[float, float]) -> Facts:
        """Return the facts about a port of a Service. `times` are `unix_since` and `unix_now`."""
        term = "service", f"{namespace}/{name}"
        service = self._table(_SERVICES).objects.get(term[1])
        slices = list(self._find(_SLICES, term).values())
        selector = service.selector if service else {}
        return Facts(
            namespace=namespace,
            name=name,
            port=port,
            service=service,
            slices=slices,
            workloads=self._workloads(namespace, selector, slices),
            pods=self._selected_pods(namespace, selector),
            trouble_of_node=self._trouble_of_node,
            warnings_of=self._warnings_of,
            unix_since=times[0],
            unix_now=times[1],
        )

    def take_changed_workloads(self) -> list[WorkloadKey]:
        """Return the keys for which `workload` has changed since the last call."""
        changed = sorted(self._changed_workloads)
        self._changed_workloads.clear()
        return changed

    def workload(self, key: WorkloadKey) -> Watched | None:
        """Return the record of a workload, or None if it needs no verdict."""
        return self._tables[_WORKLOADS[key.kind]].objects.get(key.name)

    def facts_of_workload(self, record: Watched, times: tuple[float, float]) -> Facts:
        """Return the facts about a workload, as `facts_of` does for a port."""
        workload = record.workload
        identity = workload.kind, workload.name
        if isinstance(record, Unready | ChartJob) and record.selector:
            selected = self._selected_pods(workload.namespace, record.selector)
            pods = [pod for pod in selected if pod.owner in (identity, None)]
        else:
            pods = list(self._find(_UNREADY_PODS, ("pods of", workload.namespace, *identity)).values())
        return Facts(
            namespace=workload.namespace,
            name=workload.name,
            port="",
            service=None,
            slices=(),
            workloads=[workload],
            pods=pods,
            trouble_of_node=self._trouble_of_node,
            warnings_of=self._warnings_of,
            unix_since=times[0],
            unix_now=times[1],
            start_time=PROGRESS_TIME,
        )

    def jobs_of(self, cron_job: CronJob) -> list[FinishedJob]:
        """Return the finished Jobs of a CronJob."""
        return list(self._find(_JOBS, ("jobs", cron_job.workload.uid), MAX_JOBS).values())

    def controllers_at(self, addresses: tuple[str, ...]) -> dict[str, Service]:
        """Return the Services that may be the ingress controller with these addresses, by NAMESPACE/NAME."""
        found: dict[str, Service] = {}
        for address in addresses:
            found |= self._find(_SERVICES, ("address", address))
        # A controller without a pod may have lost its addresses, or may never have had any.
        return found or self._find(_SERVICES, _KNOWN_CONTROLLER)

    def _workloads(self, namespace: str, selector: Mapping[str, str], slices: list[Slice]) -> list[Workload]:
        found = [each for each in self._view.with_labels(namespace, selector, MAX_PODS) if each.kind != "CronJob"]
        if found or not slices:
            return found
        # An operator may add the selected label to a running pod, such as that of the primary database.
        owners = (self._view.workload("Pod", namespace, each.name) for each in slices[0].ready[:MAX_RELATED])
        return list({str(each): each for each in owners if each}.values())

    def _selected_pods(self, namespace: str, selector: Mapping[str, str]) -> list[Pod]:
        if selector:
            # Whatever the selector matches has each of its labels, so it is enough to follow one.
            terms = [("label", namespace, *label) for label in selector.items()]
            self._derived.uses(min(terms, key=self._derived.count_users))
        return [*self._pods(namespace, selector, is_active=True), *self._pods(namespace, selector, is_active=False)]

    def _pods(self, namespace: str, selector: Mapping[str, str], *, is_active: bool) -> list[Pod]:
        table = self._table(_UNREADY_PODS)
        rarest = min(((is_active, namespace, *label) for label in selector.items()), key=table.count, default=None)
        return [pod for pod in table.find(rarest, MAX_PODS).values() if selector.items() <= pod.template.labels.items()]

    def _trouble_of_node(self, node: str) -> NodeTrouble | None:
        self._derived.uses(("node", node))
        if message := self._table(_UNREADY_NODES).objects.get(node):
            return NodeTrouble(message, is_certain=True)
        if node in self._silent_nodes:
            message = f"the machine of its node {node} does not answer, but Kubernetes still reports the pod as ready"
            return NodeTrouble(message, is_certain=False)
        return None

    def _warnings_of(self, uid: str) -> list[WarningEvent]:
        return list(self._find(_WARNINGS, ("events", uid)).values())

    def _table[T](self, query: Query[T]) -> Table[T]:
        return self._tables[query]

    def _find[T](self, query: Query[T], term: Hashable, limit: int = MAX_RELATED) -> dict[str, T]:
        self._derived.uses(term)
        return self._table(query).find(term, limit)

    def _on_change(self, query: Query[Any], changes: Mapping[str, Any]) -> None:
        for key, before in changes.items():
            for record in (before, self._tables[query].objects.get(key)):
                if record is not None:
                    self._touch(query, key, record)
        self._wake()

    def _touch(self, query: Query[Any], key: str, record: Any) -> None:
        if query is _UNREADY_PODS:
            self._touch_labels(record.namespace, record.template.labels)
        if isinstance(record, Watched):
            self._changed_workloads.add(WorkloadKey(record.workload.kind, key))
        if query is _UNREADY_NODES:
            self._derived.touch(("node", key))
        if query is _SERVICES:
            self._derived.touch(("service", key))
        for term in query.index(record) if query.index else ():
            self._derived.touch(term)

    def _touch_labels(self, namespace: str, labels: Mapping[str, str]) -> None:
        for label in labels.items():
            self._derived.touch(("label", namespace, *label))
