"""Shares one list and one watch of each kind among the plugins of an agent, as client-go's informers do."""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from kairos_core import EngineError, Finding, JobHost, Severity
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import Follower, KubernetesClient, Object, Scope
from kairos_sdk.kubernetes.tables import Table
from kairos_sdk.text import clean

__all__ = ["Cache", "Query", "cache_of", "findings_of"]

FAILING_AFTER = 15.0
"""Seconds for which a list must fail to be a finding. An API server that restarts is back sooner."""

MAX_PROBLEMS = 5
"""Objects of one table that get a finding each. One more finding counts the others."""


logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Query[T]:
    """What a reader needs of a kind. Readers with equal queries share one table.

    `keep` returns the needed part of an object, or None to ignore it. It raises ValueError if the object is over a
    limit. `index` returns the terms under which `Table.find` finds that part. With `renew_after`, the watch is renewed
    after so many seconds instead of 300, so that a dead connection is noticed 5 s after that at the latest.
    """

    kind: str
    keep: Callable[[Object], T | None]
    _: KW_ONLY
    index: Callable[[T], Iterable[Hashable]] | None = None
    namespace: str = ""
    selector: str = ""
    fields: str = ""
    renew_after: int = 0


@dataclass
class _SharedWatch:
    tables: dict[Query[Any], Table[Any]] = field(default_factory=dict)
    task: asyncio.Task[None] | None = None


class Cache:
    """The watches of one API server. `connect` returns a client of it, or raises EngineError."""

    def __init__(self, connect: Callable[[], KubernetesClient]) -> None:
        self.connect = connect
        self._watches: dict[Scope, _SharedWatch] = {}

    @asynccontextmanager
    async def follow[T](
        self, query: Query[T], changed: Callable[[Mapping[str, T | None]], None]
    ) -> AsyncIterator[Table[T]]:
        """Provide a table, and keep it current. It is empty until it `is_synced`, unless another reader has filled it.

        `changed` gets the previous value of each changed object, by key, or None for a new one. It gets no keys if only
        the table's `error` or `problems` have changed. It must be quick.
        """

        def reader(changes: Mapping[str, T | None]) -> None:
            try:
                changed(changes)
            except Exception:  # the other plugins still need the watch
                logger.exception("a reader of the kind %s has failed", query.kind)

        scope = Scope(query.kind, query.namespace, query.selector, query.fields)
        watch = self._watches.setdefault(scope, _SharedWatch())
        if query not in watch.tables:
            watch.tables[query] = Table(query.kind, query.keep, query.index)
            self._list_again(scope, watch)  # the other tables lack the fields that this one needs
        table: Table[T] = watch.tables[query]
        table.readers.append(reader)
        try:
            yield table
        finally:
            table.readers.remove(reader)
            if not table.readers:
                del watch.tables[query]
            if not watch.tables and watch.task is not None:
                del self._watches[scope]
                watch.task.cancel()
                await asyncio.wait([watch.task])

    def _list_again(self, scope: Scope, watch: _SharedWatch) -> None:
        if watch.task is not None:
            watch.task.cancel()
        renew_after = min((query.renew_after for query in watch.tables if query.renew_after), default=0)
        follower = Follower(scope, watch.tables.values(), renew_after=renew_after)
        watch.task = asyncio.create_task(follower.run(self.connect))


_caches: weakref.WeakKeyDictionary[JobHost, Cache] = weakref.WeakKeyDictionary()


def cache_of(host: JobHost) -> Cache:
    """Return the cache that all jobs of an agent share. Its tables are filled only on a ready master."""
    weak = weakref.proxy(host)  # otherwise the cache would keep its own key alive

    def connect() -> KubernetesClient:
        if (kubeconfig := weak.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on this master")
        return KubernetesClient(kubeconfig.get_secret_value(), "kairos")

    return _caches.setdefault(host, Cache(connect))


def findings_of(table: Table[Any], now: float) -> list[Finding]:
    """Report a list that keeps failing as wrong, and each object that cannot be read as a note."""
    findings = []
    kind = table.kind
    if table.failing_since is not None and now - table.failing_since >= FAILING_AFTER:
        message = f"cannot list the objects of the kind {kind}: {clean(table.error, 400)}"
        findings.append(
            Finding(
                "kubernetes",
                Severity.WRONG,
                message,
                Command(f"kubectl get {kind.lower()} --all-namespaces"),
                code="cannot-list-objects",
                subject=kind,
            )
        )
    for key in sorted(table.problems)[:MAX_PROBLEMS]:
        namespace, _, name = clean(key, 320).rpartition("/")
        command = f"kubectl get {kind.lower()} {name} -o yaml" + (f" -n {namespace}" if namespace else "")
        message = f"cannot read the {kind} {clean(key, 320)}: {table.problems[key]}"
        findings.append(
            Finding(
                "kubernetes",
                Severity.NOTE,
                message,
                Remedy("change or delete it. See: ", Command(command)),
                code="object-unreadable",
                subject=f"{kind} {clean(key, 320)}",
            )
        )
    if (more := len(table.problems) - MAX_PROBLEMS) > 0:
        findings.append(
            Finding(
                "kubernetes",
                Severity.NOTE,
                f"cannot read {more} more objects of the kind {kind}",
                code="more-objects-unreadable",
                subject=kind,
            )
        )
    return findings
