"""Keeps Kairos from fighting other tools: finds the fields that they manage, and limits changes that they revert.

A tool is recognized by how it writes, and not by its name.

Source: kubernetes.io, reference/using-api/server-side-apply.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from kairos_core.errors import EngineError
from kairos_core.kubernetes.objects import MANAGED_BY, ClusterObjects, Object, has_fields, kind_of
from kairos_core.registry.builtin_names import ENGINE_FIELD_MANAGERS
from kairos_sdk.text import clean

MAX_ATTEMPTS = 5
"""Changes in a row that do not last. After that many, something else has the last word."""

LASTING = 600.0
"""Seconds after which a change has lasted, so that the attempts are counted from zero."""

MAX_REMEMBERED = 1000
"""Objects whose last change is remembered. The oldest change is forgotten first."""

_LAST_APPLIED = ("metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration")


class FieldConflictError(EngineError):
    """A change was not made, because another tool manages the field or keeps reverting it."""


def managers_of(item: Object, *path: str) -> set[str]:
    """Return the managers of a field, such as `"spec", "replicas"`, and of anything inside it."""
    managers = set()
    for entry in _entries(item):
        fields = entry.get("fieldsV1")
        for name in path:
            fields = (fields or {}).get(f"f:{name}")
        if fields is not None:
            managers.add(entry.get("manager", ""))
    return managers


def is_engine(manager: str) -> bool:
    """Return True for a manager under which an engine installs its own add-ons. That of k3s is deploy@NODE."""
    return manager in ENGINE_FIELD_MANAGERS or manager.startswith("deploy@")


def tool_of_field(item: Object, *path: str) -> str:
    """Return the tool that applies a field from a manifest, and so would refuse or undo a change; or else "".

    The engine does not count. Nor does a person's kubectl, except with `--server-side`, which fails on a conflict.
    """
    on_server = {each.get("manager", "") for each in _entries(item) if each.get("operation") == "Apply"}
    on_client = {each for each in managers_of(item, *_LAST_APPLIED) if not each.startswith("kubectl")}
    tools = (on_server | on_client) & managers_of(item, *path)
    return clean(min((each for each in tools if not is_engine(each)), default=""))


def tool_of_object(item: Object) -> str:
    """Return the tool that has installed an object, or "". It still shows after Kairos has taken one of the fields."""
    metadata = item["metadata"]
    label = (metadata.get("labels") or {}).get(MANAGED_BY, "")
    if label and not is_engine(label):
        return clean(label)
    controllers = (each["kind"] for each in metadata.get("ownerReferences") or () if each.get("controller"))
    return tool_of_field(item) or clean(next(controllers, ""))


async def disown(cluster: ClusterObjects, item: Object) -> bool:
    """Give up the fields that this client has written into another's object, and keep their values. Raises EngineError.

    A server-side apply of these fields would otherwise fail with a conflict. Return True if the object was changed.
    """
    others = [each for each in _entries(item) if each.get("manager") != cluster.field_manager]
    if not others or others == _entries(item):
        return False
    await cluster.amend(item, {"metadata": {"managedFields": others}})
    return True


def _entries(item: Object) -> list[Object]:
    return list(item["metadata"].get("managedFields") or ())


@dataclass
class Attempts:
    """Limits the attempts to reach a goal. The first waits for `delay` seconds, and each further one twice as long."""

    delay: float
    count: int = 0
    _needed_since: float | None = None
    _reached_since: float | None = None

    @property
    def is_exhausted(self) -> bool:
        """True if no further attempt is allowed."""
        return self.count >= MAX_ATTEMPTS

    def wait(self, now: float) -> float | None:
        """Note that an attempt is needed. Return the seconds until it is due, or None if none is allowed."""
        if self._reached_since is not None and now - self._reached_since >= LASTING:
            self.count = 0
        self._reached_since = None
        if self._needed_since is None:
            self._needed_since = now
        if self.is_exhausted:
            return None
        return max(0.0, self._needed_since + self.delay * (1 << self.count) - now)

    def made(self) -> None:
        """Count an attempt."""
        self.count += 1
        self.postpone()

    def postpone(self) -> None:
        """Note that no attempt is possible now. The delay starts again afterwards."""
        self._needed_since = None

    def reached(self, now: float) -> None:
        """Note that the goal is reached."""
        self.postpone()
        if self._reached_since is None:
            self._reached_since = now


class Reverts:
    """Stops a change that has to be made again and again. A change to another value is allowed again."""

    def __init__(self) -> None:
        self._changes: dict[str, tuple[object, Attempts]] = {}

    @contextmanager
    def counting(self, key: str, value: object) -> Iterator[None]:
        """Surround a write of `value` to the object with this key, such as its UID. Raises FieldConflictError."""
        last, attempts = self._changes.get(key, (None, None))
        if attempts is None or last != value:
            attempts = Attempts(0.0)
        if attempts.wait(time.monotonic()) is None:
            raise FieldConflictError(
                "something keeps reverting the change, so this agent has stopped until it restarts"
            )
        yield
        attempts.made()
        attempts.reached(time.monotonic())
        self.forget(key)  # moves it to the end
        self._changes[key] = (value, attempts)
        if len(self._changes) > MAX_REMEMBERED:
            del self._changes[next(iter(self._changes))]

    def forget(self, key: str) -> None:
        """Count the writes to an object from zero."""
        self._changes.pop(key, None)

    async def apply(self, cluster: ClusterObjects, wanted: Object) -> bool:
        """Like `cluster.apply`, but raise FieldConflictError if another tool manages or keeps reverting a field."""
        metadata = wanted["metadata"]
        present = await cluster.get(kind_of(wanted), metadata.get("namespace", ""), metadata["name"])
        if present is None:
            return await cluster.apply(wanted)
        if (present["metadata"].get("labels") or {}).get(MANAGED_BY) != cluster.field_manager:
            return False
        if not (paths := list(_differences(present, wanted))):
            return True
        for path in paths:
            if tool := tool_of_field(present, *path):
                raise FieldConflictError(f"{tool} manages its field {'.'.join(path)}. Remove that from your manifest")
        # Masters whose views differ for a moment overwrite each other. That must not make them stop.
        if all(managers_of(present, *path) == {cluster.field_manager} for path in paths):
            return await cluster.apply(wanted)
        with self.counting(present["metadata"]["uid"], wanted):
            return await cluster.apply(wanted)


def _differences(present: Any, wanted: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the path of each field that a merge patch would change."""
    if isinstance(wanted, Mapping) and isinstance(present, Mapping | None):
        for name, value in wanted.items():
            yield from _differences((present or {}).get(name), value, (*path, name))
    elif not has_fields(present, wanted):
        yield path
