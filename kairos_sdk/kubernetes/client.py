"""Reads, changes and watches Kubernetes objects. Source: kubernetes.io, reference/using-api/api-concepts."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import urlencode

from kairos_core.errors import EngineError
from kairos_core.kubernetes.api_requests import (
    HEALTH_TIMEOUT,
    NAMES,
    AnswerTooLargeError,
    SlowAnswerError,
    read_events,
    request_stream,
)
from kairos_core.kubernetes.connections import reconnect
from kairos_core.kubernetes.credentials import Credentials
from kairos_core.kubernetes.objects import JSON, ClusterObjects, Object, kind_of, path_of, resource_of
from kairos_sdk.kubernetes.tables import Listing, Table, key_of

__all__ = ["Credentials", "KubernetesClient", "Object", "Watch", "reconnect"]

PAGE = 100
"""Objects per request. A higher value needs fewer requests and more memory; an answer may have 8 MiB."""

GROW_AFTER = 4
"""Good pages after which a halved page doubles again. With fewer, a run of large objects is read in vain more often."""

WATCH_SECONDS = 300
"""Seconds after which the API server ends a watch. The next one uses the same connection."""

LATE_END = 30.0
"""Seconds by which the end of such a watch may be late, before its connection counts as dead."""

PROBE_AFTER = 75
"""Seconds of silence after which the kernel checks a watch's connection. Bookmarks arrive every 60 s, so it rarely has
to. A connection that has died behind a proxy is noticed only because the watch does not end."""

RETRY_DELAYS = (0.5, 5.0)
"""The first and the longest pause after a failed watch, in seconds."""


logger = logging.getLogger(__name__)


class Scope(NamedTuple):
    """The objects of a kind that match a label selector and a field selector, by default in all namespaces."""

    kind: str
    namespace: str = ""
    selector: str = ""
    fields: str = ""

    def target(self, **query: object) -> str:
        """Return the path and the query of a request for these objects."""
        selectors = {"labelSelector": self.selector, "fieldSelector": self.fields}
        return f"{path_of(self.kind, self.namespace)}?{urlencode(selectors | query)}"


class Page(NamedTuple):
    """A part of a list. With an `error`, its only item is too large to read, and has nothing but metadata."""

    items: Sequence[Object]
    version: str
    error: str = ""


class KubernetesClient(ClusterObjects):
    """A client for the API server of an admin kubeconfig. `apply` and `delete` change only the objects of `owner`.

    A kind is a name such as "Secret", or with its API version "apps/v1/Deployment". All methods raise EngineError, and
    its subclass ApiServerUnavailableError if the request may succeed later.
    """

    async def list(
        self, kind: str, selector: str = "", *, only_metadata: bool = False, namespace: str = "", fields: str = ""
    ) -> Sequence[Object]:
        """Return the objects that match a label selector and a field selector, by default in all namespaces."""
        found: list[Object] = []
        async for page in self._pages(Scope(kind, namespace, selector, fields), NAMES if only_metadata else JSON):
            if page.error:
                raise EngineError(f"cannot read the {kind} {key_of(page.items[0])}: {page.error}")
            found += page.items
        return found

    async def scan(
        self, kind: str, selector: str = "", *, namespace: str = "", fields: str = ""
    ) -> AsyncIterator[Object]:
        """Like `list`, but hold only one page in memory, and leave out an object that is too large to read."""
        async for page in self._pages(Scope(kind, namespace, selector, fields)):
            for item in () if page.error else page.items:
                yield item

    async def has_kind(self, kind: str) -> bool:
        """Return True if this version of Kubernetes serves a kind, such as "batch/v1/CronJob"."""
        return await self._request("GET", f"{path_of(kind)}?limit=1", accept=NAMES) is not None

    async def resource_version(self) -> str:
        """Return the version of a list that is read now, which is the revision of the cluster's datastore."""
        answer = await self._request("GET", f"{path_of('Namespace')}?limit=1", accept=NAMES) or {}
        return str(answer.get("metadata", {}).get("resourceVersion", ""))

    async def create(self, wanted: Object) -> Object:
        """Create an object without the owner's label, and return it. It is an error if the object exists."""
        path = path_of(kind_of(wanted), wanted["metadata"].get("namespace", ""))
        return await self._request("POST", path, wanted) or {}

    async def patch(self, kind: str, namespace: str, name: str, fields: Object) -> Object:
        """Merge fields into any object (RFC 7386), and return the result. `amend` also checks for other changes."""
        return await self._request("PATCH", path_of(kind, namespace, name), fields) or {}

    async def patch_status(self, kind: str, namespace: str, name: str, status: Object) -> None:
        """Merge fields into an object's status, which `patch` cannot change."""
        await self._request("PATCH", f"{path_of(kind, namespace, name)}/status", {"status": status})

    async def remove(self, present: Object, *, at_once: bool = False) -> None:
        """Delete an object that `get` or `list` has returned, whoever owns it. It is an error if it was replaced.

        With `at_once`, Kubernetes does not wait until the containers of a pod have stopped.
        """
        metadata = present["metadata"]
        path = path_of(kind_of(present), metadata.get("namespace", ""), metadata["name"])
        options = {"preconditions": {"uid": metadata["uid"]}, "gracePeriodSeconds": 0 if at_once else None}
        await self._request("DELETE", path, options)

    async def evict(self, namespace: str, name: str, uid: str) -> None:
        """Delete a pod if its disruption budget allows that. It is an error if the pod is gone, or was replaced."""
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"namespace": namespace, "name": name},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        await self._request("POST", f"{path_of('Pod', namespace, name)}/eviction", eviction)

    async def _pages(self, scope: Scope, accept: str = JSON, size: int = PAGE) -> AsyncIterator[Page]:
        """Yield the pages of a list. A page that is too large or too slow is requested again with half the `size`."""
        identity = {"kind": scope.kind.rpartition("/")[2], "apiVersion": resource_of(scope.kind)[0]}  # items lack both
        position = ""
        good = 0
        while True:
            target = scope.target(**{"limit": size, "continue": position})
            try:
                answer, error = await self._page(target, accept, size)
            except EngineError as failure:
                if size == 1 or not isinstance(failure.__cause__, AnswerTooLargeError | SlowAnswerError):
                    raise
                size //= 2
                good = 0
                continue
            if answer is None:
                raise EngineError(
                    f"the cluster has no {scope.kind} at {path_of(scope.kind)}. See: kubectl api-resources"
                )
            metadata = answer.get("metadata", {})
            items = [{**item, **identity} for item in answer.get("items") or ()]
            yield Page(items, metadata.get("resourceVersion", ""), error if items else "")
            if not (position := metadata.get("continue")):
                return
            good += 1
            if good % GROW_AFTER == 0:
                size = min(2 * size, PAGE)

    async def _page(self, target: str, accept: str, size: int) -> tuple[Object | None, str]:
        """Return a page. Of a single object that is too large, return the metadata and the error."""
        try:
            return await self._request("GET", target, accept=accept), ""
        except EngineError as error:
            if size > 1 or not isinstance(error.__cause__, AnswerTooLargeError):
                raise
            return await self._request("GET", target, accept=NAMES), str(error.__cause__)


class Follower:
    """Fills `tables` from one list, and keeps them current with one watch. After any failure it lists again.

    With `renew_after`, each watch lasts only so many seconds. Its end shows that the connection works, even through a
    proxy, and the next request that the server still accepts the credentials. That costs about 2 kB.
    """

    def __init__(
        self, scope: Scope, tables: Collection[Table[Any]], probe_after: int = PROBE_AFTER, renew_after: int = 0
    ) -> None:
        self._renew_after = renew_after
        self._probe_after = probe_after
        self._scope = scope
        self._tables = tables
        self._page_size = PAGE

    async def run(self, connect: Callable[[], KubernetesClient]) -> None:
        """Run until cancelled. `connect` may raise EngineError or OSError."""
        delay = RETRY_DELAYS[0]
        while True:
            client = None
            try:
                client = connect()
                version = await self._list(client)
                while version := await self._follow(client, version):
                    delay = RETRY_DELAYS[0]
                reason = "the API server has ended the watch"
            except (EngineError, OSError, ValueError, KeyError, RecursionError) as error:
                reason = str(error) or "the API server does not answer"
                logger.debug("cannot watch the kind %s: %r", self._scope.kind, error)
                if client and self._renew_after and isinstance(error, TimeoutError):
                    reconnect(client._credentials.address)  # the longer watches have probably died with this one
            for table in self._tables:
                table.fail(reason, time.monotonic() if client else None)
            await asyncio.sleep(delay)
            delay = min(1.5 * delay, RETRY_DELAYS[1])

    async def _list(self, client: KubernetesClient) -> str:
        listings = [Listing(table) for table in self._tables]
        version = ""
        try:
            async for page in client._pages(self._scope, size=self._page_size):
                version = page.version
                for listing in listings:
                    listing.add(page.items, page.error)
        except EngineError as error:
            if isinstance(error.__cause__, TimeoutError):  # the server may encode a whole page before it sends a byte
                self._page_size = max(1, self._page_size // 2)
            raise
        self._page_size = PAGE
        for listing in listings:
            listing.finish()
        return version

    async def _follow(self, client: KubernetesClient, version: str) -> str:
        """Apply changes until the server ends the watch. Return the version to resume from, or "" to list again."""
        seconds = self._renew_after or WATCH_SECONDS
        margin = HEALTH_TIMEOUT if self._renew_after else LATE_END
        query = {"watch": 1, "allowWatchBookmarks": "true", "resourceVersion": version, "timeoutSeconds": seconds}
        request = request_stream(client._credentials, f"GET {self._scope.target(**query)}", {"Accept": JSON})
        began = time.monotonic()
        async with asyncio.timeout(self._probe_after) as timeout, request as (status, connection):
            if status != HTTPStatus.OK:
                raise EngineError(f"the API server refuses to watch the kind {self._scope.kind}, with status {status}")
            timeout.reschedule(asyncio.get_running_loop().time() + seconds + margin)
            connection.probe_after(self._probe_after)
            async for text in read_events(connection):
                event = json.loads(text)
                if event["type"] == "ERROR":  # such as 410 Gone: the server has forgotten the version
                    return ""
                version = event["object"]["metadata"]["resourceVersion"]
                if event["type"] != "BOOKMARK":
                    for table in self._tables:
                        table.update(event["object"], is_deleted=event["type"] == "DELETED")
                await asyncio.sleep(0)  # a full buffer never makes the reader wait
            connection.probe_after(0)
        await asyncio.sleep(began + RETRY_DELAYS[0] - time.monotonic())  # a proxy may end each watch at once
        return version


class Watch[T]:
    """Follows the objects of a kind, and lists them again after any failure.

    `keep` returns the part of an object that is needed, or None to ignore it; nothing else stays in memory. `objects`
    has these parts by "NAMESPACE/NAME" or "NAME". `error` says why they are outdated, and is "" while they are current.
    """

    def __init__(self, kind: str, keep: Callable[[Object], T | None], *, selector: str = "", fields: str = "") -> None:
        self._scope = Scope(kind, "", selector, fields)
        self._table = Table(kind, keep)
        self.objects: dict[str, T] = self._table.objects
        self.error = self._table.error

    async def run(self, connect: Callable[[], KubernetesClient], changed: Callable[[], None]) -> None:
        """Call `changed` after each list and each change of `objects`, until cancelled.

        `connect` is called before each list, so it can use new credentials. It may raise EngineError or OSError.
        """

        def notify(_: Mapping[str, T | None]) -> None:
            self.error = self._table.error
            if not self.error:
                changed()

        self._table.readers[:] = [notify]
        await Follower(self._scope, [self._table]).run(connect)
