"""Lists and watches a collection of the fake API server, with selectors, pages and a history of changes.

Each server numbers the changes that it sees, so only the version of a list or a bookmark can start a watch. A later
page shows the present objects, and not those of the first page's version; the watch then repeats the difference.

Source: kubernetes.io, reference/using-api/api-concepts.
"""

from __future__ import annotations

import re
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from itertools import islice
from typing import Any
from urllib.parse import parse_qsl

from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.store import Store

HISTORY = 1000
"""Changes that a server remembers for each resource. A watch from an older version gets 410 Gone."""

POLL = 1.0
"""Seconds until a watch sees a change without a local write: that of a Node's state, or in a shared datastore."""

_TERM = re.compile(r"(!?)([^=!]+)(?:(==|=|!=)(.*))?")
_FIELDS = {
    "pods": ("spec.nodeName", "status.phase"),
    "events": ("involvedObject.kind", "involvedObject.name", "involvedObject.uid", "reason", "type"),
    "secrets": ("type",),
}
"""The fields that a selector may name, beside the name and the namespace."""

_Change = tuple[Any, Any]
"""An object before and after a change, or None."""


class _History:
    def __init__(self, revision: int) -> None:
        self.lock = threading.Lock()
        self.version = revision or time.time_ns()  # above all versions of an earlier process
        self.objects: dict[str, Any] = {}
        self.changes: deque[_Change] = deque(maxlen=HISTORY)

    def record(self, items: Sequence[Any]) -> None:
        before = self.objects
        self.objects = {_key(item): item for item in items}
        for key in {**before, **self.objects}:
            old = before.get(key)
            new = self.objects.get(key)
            if old is new or (old and new and _without_version(old) == _without_version(new)):
                continue
            is_replaced = old and new and old["metadata"]["uid"] != new["metadata"]["uid"]
            for change in ((old, None), (None, new)) if is_replaced else ((old, new),):
                self.changes.append(change)
                self.version += 1

    def since(self, version: int) -> list[_Change] | None:
        start = len(self.changes) - (self.version - version)
        return list(islice(self.changes, start, None)) if 0 <= start <= len(self.changes) else None


class Collection:
    """The objects of a resource, by default in all namespaces. `snapshot` returns all, or raises ErrorAnswer."""

    def __init__(self, store: Store, resource: str, snapshot: Callable[[], Sequence[Any]], namespace: str = "") -> None:
        self._store = store
        self._resource = resource
        self._snapshot = snapshot
        self._namespace = namespace
        self._history: _History = store.histories.setdefault(resource, _History(store.revision))

    def page(self, query: str) -> dict[str, Any]:
        """Answer a list request. Raises ErrorAnswer."""
        options = dict(parse_qsl(query))
        is_selected = self._selector(options)
        first_version, _, after = options.get("continue", "").partition(" ")
        with self._history.lock:
            self._history.record(self._snapshot())
            objects = self._history.objects
            metadata = {"resourceVersion": first_version or str(self._history.version)}
        keys = [key for key in sorted(objects) if key > after and is_selected(objects[key])]
        limit = int(options.get("limit", "0")) or len(keys)
        if len(keys) > limit:
            metadata["continue"] = f"{metadata['resourceVersion']} {keys[limit - 1]}"
        return {"metadata": metadata, "items": [objects[key] for key in keys[:limit]]}

    def watch(self, query: str, is_open: Callable[[], bool] = lambda: True) -> Iterator[Any]:
        """Yield the events after the query's version, until its time is up or the server has closed."""
        options = dict(parse_qsl(query))
        is_selected = self._selector(options)
        version = int(options.get("resourceVersion", "0"))
        end = time.monotonic() + int(options.get("timeoutSeconds", "300"))
        poll = POLL if self._store.shared or self._resource == "nodes" else 5 * POLL
        while is_open() and (left := end - time.monotonic()) > 0:
            writes = self._store.writes
            try:
                with self._history.lock:
                    self._history.record(self._snapshot())
                    changes = self._history.since(version)
                    version = self._history.version
            except ErrorAnswer:  # the server has lost its quorum
                changes = None
            if changes is None:
                yield {"type": "ERROR", "object": {"kind": "Status", "code": int(HTTPStatus.GONE)}}
                return
            yield from _events(changes, is_selected)
            if changes and options.get("allowWatchBookmarks") == "true":
                yield {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(version)}}}
            self._store.wait_for_write(writes, min(left, poll))

    def _selector(self, options: Mapping[str, str]) -> Callable[[Any], bool]:
        labels = _terms(options.get("labelSelector", ""))
        fields = _terms(options.get("fieldSelector", ""))
        for _, name, _, _ in fields:
            if name not in ("metadata.name", "metadata.namespace", *_FIELDS.get(self._resource, ())):
                raise ErrorAnswer(HTTPStatus.BAD_REQUEST, f'{{"message": "field label not supported: {name}"}}')

        def is_selected(item: Any) -> bool:
            return (
                item is not None
                and self._namespace in ("", item["metadata"].get("namespace"))
                and all(_holds(term, item["metadata"].get("labels", {}).get(term[1])) for term in labels)
                and all(_holds(term, _field(item, term[1])) for term in fields)
            )

        return is_selected


def _events(changes: Sequence[_Change], is_selected: Callable[[Any], bool]) -> Iterator[Any]:
    for old, new in changes:
        if is_selected(new):
            yield {"type": "MODIFIED" if is_selected(old) else "ADDED", "object": new}
        elif is_selected(old):
            yield {"type": "DELETED", "object": old}


def _terms(selector: str) -> list[tuple[str, ...]]:
    """Parse `KEY`, `!KEY`, `KEY=VALUE` and `KEY!=VALUE`. Raises ErrorAnswer."""
    matches = [_TERM.fullmatch(term) for term in selector.split(",") if term]
    if not all(matches):
        raise ErrorAnswer(HTTPStatus.BAD_REQUEST)
    return [match.groups("") for match in matches if match]


def _holds(term: tuple[str, ...], value: str | None) -> bool:
    negation, _, operator, wanted = term
    if not operator:
        return (value is None) == bool(negation)
    return (value == wanted) != (operator == "!=")


def _field(item: Any, path: str) -> str:
    for name in path.split("."):
        item = item.get(name, {})
    return item or ""


def _key(item: Any) -> str:
    return f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}"


def _without_version(item: Any) -> Any:
    """A Node's version counts its heartbeats, which are no change."""
    if "nodeInfo" not in item.get("status", {}):
        return item
    return {**item, "metadata": {**item["metadata"], "resourceVersion": ""}}
