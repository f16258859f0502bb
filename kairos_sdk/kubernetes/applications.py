"""Watches the workloads of a cluster, and finds them by claim, image, Service or host."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import islice
from typing import Any

from kairos_sdk.kubernetes.cache import Cache, Query
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import Pod, Template, claim_sources, owner_of, read_pod, require_at_most
from kairos_sdk.kubernetes.references import full_image_name, repository_of, services_behind
from kairos_sdk.kubernetes.tables import Table, key_of
from kairos_sdk.kubernetes.workloads import KINDS, Use, Workload, pod_as_workload, read_workload, split_ordinal

__all__ = ["Applications", "follow_applications"]

MAX_USERS = 256
"""Workloads and unfinished pods of one claim. With more, one namespace could keep a master busy for seconds."""

MAX_FINISHED = 10
"""Finished pods of one claim that are returned. Pipelines leave hundreds."""

MAX_SERVICES = 20
"""Services that are read for one host."""

_POD_NAME = "statefulset.kubernetes.io/pod-name"
_SET_BY_CONTROLLERS = (_POD_NAME, "apps.kubernetes.io/pod-index", "controller-revision-hash", "pod-template-hash")

_Identity = tuple[str, str, int | None]
"""The kind and the key of a workload, and an ordinal."""


class Applications:
    """Answers from memory, at a cost that grows only with the answer. Wait until all its `tables` are synced.

    It holds a pod only if the pod has a claim, or belongs to no Deployment, StatefulSet, DaemonSet or CronJob.
    """

    def __init__(
        self, cache: Cache, workloads: Mapping[str, Table[Workload]], pods: Table[Pod], numbered_claims: Table[str]
    ) -> None:
        self.tables: tuple[Table[Any], ...] = (*workloads.values(), pods, numbered_claims)
        self._cache = cache
        self._workloads = workloads
        self._pods = pods
        self._numbered_claims = numbered_claims

    def workload(self, kind: str, namespace: str, name: str) -> Workload | None:
        """Return a workload, given a kind such as "Deployment" or "Pod"."""
        key = f"{namespace}/{name}"
        if kind != "Pod":
            return self._workloads[kind].objects.get(key)
        pod = self._pods.objects.get(key)
        return self._workload_of(pod) if pod else None

    def uses_of(self, claim: str) -> list[Use]:
        """Return the workloads whose templates or pods name a claim (NAMESPACE/NAME).

        Raises ValueError if they are too many.
        """
        require_at_most(MAX_USERS, self._count_users(claim), "workloads and pods")
        workloads: dict[_Identity, Workload] = {}
        templates: dict[_Identity, Template] = {}
        pods: dict[_Identity, list[Pod]] = {}
        for workload, ordinal in self._templates_with(claim):
            identity = _identity(workload, ordinal)
            workloads[identity] = workload
            templates[identity] = workload.template_of(ordinal)
        for pod in (self._pods.find(("finished", claim), MAX_FINISHED) | self._pods.find(("claim", claim))).values():
            workload = self._workload_of(pod)
            identity = _identity(workload, split_ordinal(pod.name)[1] if workload.claim_templates else None)
            workloads[identity] = workload
            pods.setdefault(identity, []).append(pod)
        return [
            Use(workload=each, ordinal=key[2], template=templates.get(key), pods=tuple(pods.get(key, ())))
            for key, each in workloads.items()
        ]

    def with_image(self, image: str) -> list[Workload]:
        """Return the workloads that name an image. Without a tag or a digest, it stands for all of its versions."""
        return self._find(("image", full_image_name(image, default_tag="")))

    def with_labels(self, namespace: str, labels: Mapping[str, str], limit: int | None = None) -> list[Workload]:
        """Return the workloads whose pods have all these labels. No labels select nothing, as in a Service.

        With a limit, look at only that many of each kind.
        """
        if not labels:
            return []
        wanted = {name: value for name, value in labels.items() if name not in _SET_BY_CONTROLLERS}
        if pod := labels.get(_POD_NAME):
            found = self.workload("StatefulSet", namespace, split_ordinal(pod)[0])
            candidates = [found] if found else []
        else:
            terms = [("label", namespace, *each) for each in (wanted or labels).items()]
            candidates = self._find(min(terms, key=self._count), limit)  # a chart gives one label to all its parts
        return [each for each in candidates if wanted.items() <= each.template.labels.items()]

    async def behind_service(self, namespace: str, name: str) -> list[Workload]:
        """Return the workloads that a Service selects. This reads the Service. Raises EngineError."""
        service = await self._cache.connect().get("Service", namespace, name) or {}
        return self.with_labels(namespace, service.get("spec", {}).get("selector") or {})

    async def behind_host(self, host: str) -> list[Workload]:
        """Return the workloads to which the Ingresses route a host. This lists the Ingresses. Raises EngineError."""
        matches = []
        async for ingress in self._cache.connect().scan("networking.k8s.io/v1/Ingress"):
            matches += services_behind(ingress, host)
        best = min((rank for rank, _, _ in matches), default=0)
        found: dict[str, Workload] = {}
        for _, namespace, name in sorted({each for each in matches if each[0] == best})[:MAX_SERVICES]:
            found |= {str(each): each for each in await self.behind_service(namespace, name)}
        return list(found.values())

    def _count_users(self, claim: str) -> int:
        count = self._count(("claim", claim))
        for workload in self._workloads["StatefulSet"].find(("claim", claim), MAX_USERS).values():
            count += max(map(self._numbered_claims.count, workload.claim_templates), default=0)
        return count

    def _templates_with(self, claim: str) -> Iterator[tuple[Workload, int | None]]:
        stem, ordinal = split_ordinal(claim)
        if ordinal is not None:
            for workload in self._workloads["StatefulSet"].find(("stem", stem)).values():
                yield workload, ordinal
        for table in self._workloads.values():
            for workload in table.find(("claim", claim)).values():
                # A hostile number of replicas costs nothing, because only those with claims are listed.
                ordinals = {split_ordinal(each)[1] for each in self._own_claims(workload)} or {None}
                yield from ((workload, each) for each in islice(ordinals, MAX_USERS))

    def _own_claims(self, workload: Workload) -> list[str]:
        return [claim for stem in workload.claim_templates for claim in self._numbered_claims.find(stem)]

    def _workload_of(self, pod: Pod) -> Workload:
        found = self.workload(pod.owner[0], pod.namespace, pod.owner[1]) if pod.owner else None
        return found or pod_as_workload(pod)

    def _count(self, term: Hashable) -> int:
        return self._pods.count(term) + sum(table.count(term) for table in self._workloads.values())

    def _find(self, term: Hashable, limit: int | None = None) -> list[Workload]:
        found = [each for table in self._workloads.values() for each in table.find(term, limit).values()]
        found += [self._workload_of(pod) for pod in self._pods.find(term, limit).values() if not pod.is_finished]
        return list({str(each): each for each in found}.values())

    def _claims_of(self, record: Workload | Pod | str | None) -> Iterable[str]:
        """Return the claims whose `uses_of` depends on a record."""
        if isinstance(record, Workload):
            pods = self._pods.find(("owner", record.namespace, record.kind, record.name)).values()
            of_pods = [claim for pod in pods for claim in pod.template.claims]
            return [*record.template.claims, *self._own_claims(record), *of_pods]
        if isinstance(record, str):
            sets = self._workloads["StatefulSet"].find(("stem", record)).values()
            return [claim for each in sets for claim in each.template.claims]
        return record.template.claims if record else ()


def _identity(workload: Workload, ordinal: int | None) -> _Identity:
    return workload.kind, f"{workload.namespace}/{workload.name}", ordinal


def _template_terms(namespace: str, template: Template) -> Iterator[Hashable]:
    yield from (("label", namespace, name, value) for name, value in template.labels.items())
    for image in map(full_image_name, template.images):
        yield "image", image
        yield "image", repository_of(image)
        if "@" in image:  # it may have a tag too, and answers to either
            yield "image", image.partition("@")[0]
            yield "image", f"{repository_of(image)}@{image.partition('@')[2]}"


def _workload_terms(workload: Workload) -> Iterator[Hashable]:
    yield from _template_terms(workload.namespace, workload.template)
    yield from (("claim", claim) for claim in workload.template.claims)
    yield from (("stem", stem) for stem in workload.claim_templates)


def _pod_terms(pod: Pod) -> Iterator[Hashable]:
    yield from (("finished" if pod.is_finished else "claim", claim) for claim in pod.template.claims)
    if pod.owner is None:
        yield from _template_terms(pod.namespace, pod.template)
    else:
        yield "owner", pod.namespace, *pod.owner


def _keep_pod(item: Object) -> Pod | None:
    return read_pod(item) if claim_sources(item.get("spec", {})) or owner_of(item) is None else None


def _keep_stem(claim: Object) -> str | None:
    stem, ordinal = split_ordinal(key_of(claim))
    return None if ordinal is None else stem


_WORKLOADS = {kind: Query(path, partial(read_workload, kind), index=_workload_terms) for kind, path in KINDS.items()}
_PODS = Query("Pod", _keep_pod, index=_pod_terms)
_NUMBERED_CLAIMS = Query("PersistentVolumeClaim", _keep_stem, index=lambda stem: (stem,))


@asynccontextmanager
async def follow_applications(
    cache: Cache,
    changed: Callable[[set[str]], None],
    *,
    labels_changed: Callable[[str, Mapping[str, str]], None] | None = None,
) -> AsyncIterator[Applications]:
    """Watch the workloads. After each change, `changed` gets the claims for which `uses_of` may have changed.

    Before that, `labels_changed` gets the namespace and the labels, old and new, of each changed workload's pods.
    """
    tables: dict[Query[Any], Table[Any]] = {}

    def on_change(query: Query[Any], changes: Mapping[str, Any]) -> None:
        records = [*changes.values(), *map(tables[query].objects.get, changes)]
        for record in records:
            if labels_changed and isinstance(record, Workload | Pod):
                labels_changed(record.namespace, record.template.labels)
        changed({claim for record in records for claim in applications._claims_of(record)})

    async with AsyncExitStack() as stack:
        queries: tuple[Query[Any], ...] = (*_WORKLOADS.values(), _PODS, _NUMBERED_CLAIMS)
        for query in queries:
            tables[query] = await stack.enter_async_context(cache.follow(query, partial(on_change, query)))
        workloads = {kind: tables[query] for kind, query in _WORKLOADS.items()}
        applications = Applications(cache, workloads, tables[_PODS], tables[_NUMBERED_CLAIMS])
        yield applications
