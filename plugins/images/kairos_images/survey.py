"""Watches on a master which workloads use pushed images. It answers questions, and reports those that cannot pull."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any

from kairos_core import Drop, JobHost, ProtocolError
from kairos_images.catalog import Image
from kairos_images.masters import BATCH, MAX_REPORTED
from kairos_images.records import QUERIES, Container, Inventory, Record
from kairos_images.settings import USES
from kairos_images.unpullable import Served, Unpullable
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.cache import cache_of
from kairos_sdk.kubernetes.tables import Table
from kairos_sdk.peers.messages import Message

REST = 1.0
"""Seconds between two reports. Each reads all records, and a rollout changes many."""

FIRST_LIST = 4.0
"""Seconds that a question waits for the lists, which begin only with the first push."""


class Survey:
    """Watches while the cluster has an image, or a workload still names one. `images` returns the signed images."""

    def __init__(self, host: JobHost, images: Callable[[], Sequence[Image]]) -> None:
        self._host = host
        self._images = images
        self._tables: dict[str, Table[Record]] = {}
        self._changed = asyncio.Event()
        self._is_listed = asyncio.Event()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_host())
            while True:
                if self._host.kubeconfig is not None and self._is_needed():
                    await self._watch()
                if not self._is_needed():
                    self._host.publish(USES, None)
                await self._next_change()

    async def answer(self, request: Message) -> Message:
        """Answer the request `uses`. Raises KairosError unless this master has read all objects."""
        wanted = _read_request(request)
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_listed.wait(), FIRST_LIST)
        # The watches of a master without a quorum stay open and silent, but this read fails.
        await cache_of(self._host).connect().get("Namespace", "", "kube-system")
        if gap := self._gap():
            raise OperationError(gap)
        inventory = Inventory(self._tables.values(), self._images())
        return {"uses": [inventory.users_of(name, digest, has_tag=tag).to_json() for name, digest, tag in wanted]}

    def _gap(self) -> str:
        for kind, table in self._tables.items():
            if table.error:
                return f"cannot list the objects of the kind {kind}: {table.error}"
            if table.problems:
                key = min(table.problems)
                return f"cannot read the {kind} {key}: {table.problems[key]}"
        return "" if self._tables else "the workloads are not listed yet"

    def _report(self) -> Message:
        return self._host.cluster_entries(USES).get(self._host.me.peer, {})

    def _is_needed(self) -> bool:
        cluster = self._host.cluster
        if cluster is not None and self._host.me.peer not in cluster.masters:
            return False
        return bool(self._images() or self._report().get("unpullable"))

    async def _follow_host(self) -> None:
        before = None
        async for _ in self._host.changes():
            now = self._images(), self._host.kubeconfig is None, self._is_needed()
            if now != before:
                before = now
                self._changed.set()

    async def _next_change(self) -> None:
        await self._changed.wait()
        self._changed.clear()

    def _on_objects(self, _: object) -> None:
        self._changed.set()
        if any(table.error for table in self._tables.values()):
            self._is_listed.clear()
        else:
            self._is_listed.set()

    async def _watch(self) -> None:
        self._host.publish(USES, self._report() or _write_report([]))  # tells the others that this master answers
        async with AsyncExitStack() as stack:
            stack.callback(self._tables.clear)
            stack.callback(self._is_listed.clear)
            cache = cache_of(self._host)
            for kind, query in QUERIES.items():
                self._tables[kind] = await stack.enter_async_context(cache.follow(query, self._on_objects))
            while self._host.kubeconfig is not None:
                if self._is_listed.is_set():
                    self._host.publish(USES, _write_report(sorted(set(self._unpullable()))))
                if not self._is_needed():
                    return
                await asyncio.sleep(REST)
                await self._next_change()

    def _unpullable(self) -> Iterator[Unpullable]:
        served = Served(self._images())
        for table in self._tables.values():
            for record in table.objects.values():
                for container in () if record.user.is_past else record.containers:
                    if _is_unpullable(container, served):
                        yield Unpullable.of(
                            record.user.workload, container.name, container.image, self._manager(record)
                        )

    def _manager(self, record: Record) -> str:
        kind, namespace, name = record.user.workload
        owner = self._tables[kind].objects.get(f"{namespace}/{name}") if kind in self._tables else None
        return owner.manager if owner else ""


def _is_unpullable(container: Container, served: Served) -> bool:
    if container.reference:
        return not served.has(container.reference)
    # Only the kubelet knows whether Docker Hub has an image of that name too.
    return container.cannot_pull and served.meant_by(container.image) is not None


def _write_report(problems: Sequence[Unpullable]) -> dict[str, Any]:
    """Namespaces take turns, so that one with many problems does not hide those of the others."""
    counts: Counter[str] = Counter()
    turns = []
    for problem in problems:
        counts[problem.workload.namespace] += 1
        turns.append((counts[problem.workload.namespace], problem))
    return {"unpullable": [problem.to_json() for _, problem in sorted(turns)[:MAX_REPORTED]], "count": len(problems)}


def _read_request(request: Message) -> list[tuple[str, str, bool]]:
    rows = request.get("images")
    if not isinstance(rows, list) or len(rows) > BATCH:
        raise ProtocolError(Drop.MALFORMED, "images")
    wanted = []
    for row in rows:
        match row:
            case [str(name), str(digest), bool(has_tag)]:
                wanted.append((name, digest, has_tag))
            case _:
                raise ProtocolError(Drop.MALFORMED, "images")
    return wanted
