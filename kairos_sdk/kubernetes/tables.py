"""Holds what a reader keeps of the objects of one kind, with an index. No I/O."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import islice

from kairos_core.kubernetes.objects import Object
from kairos_sdk.text import clean

__all__ = ["Table"]


logger = logging.getLogger(__name__)


def key_of(item: Object) -> str:
    """Return "NAMESPACE/NAME", or "NAME" for an object without a namespace."""
    return f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}".removeprefix("/")


class Table[T]:
    """`objects` has what `keep` has returned for each object, by `key_of`. Readers must not change it.

    If `keep` raises, the object keeps its earlier value, and `problems` says why. `error` says why the whole table is
    outdated, and is "" while it is current. It `is_synced` from its first complete list on.
    """

    def __init__(
        self, kind: str, keep: Callable[[Object], T | None], index: Callable[[T], Iterable[Hashable]] | None = None
    ) -> None:
        self.kind = kind.rpartition("/")[2]
        self.objects: dict[str, T] = {}
        self.problems: dict[str, str] = {}
        self.error = "the objects are not listed yet"
        self.is_synced = False
        self.failing_since: float | None = None
        self.readers: list[Callable[[Mapping[str, T | None]], None]] = []
        self._keep = keep
        self._terms_of = index or (lambda _: ())
        self._keys: dict[Hashable, set[str]] = {}

    def find(self, term: Hashable, limit: int | None = None) -> dict[str, T]:
        """Return the objects for which `index` has returned a term, sorted by key. With a limit, any that many."""
        return {key: self.objects[key] for key in sorted(islice(self._keys.get(term, ()), limit))}

    def count(self, term: Hashable) -> int:
        """Return the number of objects that have a term."""
        return len(self._keys.get(term, ()))

    def has(self, term: Hashable) -> bool:
        """Return True if any object has a term."""
        return term in self._keys

    def update(self, item: Object, *, is_deleted: bool = False) -> None:
        """Apply an event of a watch."""
        key = key_of(item)
        kept, problem = (None, "") if is_deleted else self._read(item)
        has_new_problem = self.problems.pop(key, "") != problem
        if problem:
            self.problems[key] = problem
        before = self.objects.get(key)
        if kept != before:
            self._store(key, kept)
            self._notify({key: before})
        elif has_new_problem:
            self._notify({})

    def fail(self, error: str, now: float | None) -> None:
        """Mark the table as outdated. `now` is None if this machine has no API server that could have failed."""
        self.error = error
        if now is None or self.failing_since is None:
            self.failing_since = now
        self._notify({})

    def _replace(self, objects: Mapping[str, T], problems: dict[str, str]) -> None:
        keys = self.objects.keys() | objects.keys()
        changes = {key: self.objects.get(key) for key in keys if self.objects.get(key) != objects.get(key)}
        for key in sorted(changes):
            self._store(key, objects.get(key))
        self.problems = problems
        self.error = ""
        self.is_synced = True
        self.failing_since = None
        self._notify(changes)

    def _read(self, item: Object, error: str = "") -> tuple[T | None, str]:
        """Return what to keep of an object, and its problem."""
        key = key_of(item)
        if not error:
            try:
                kept = self._keep(item)
                if kept is not None:
                    set(self._terms_of(kept))  # fails here, and not when the index is half changed
                return kept, ""
            except Exception as failure:  # any user can write an object, and it must not affect the others
                error = str(failure) if isinstance(failure, ValueError) else repr(failure)
                logger.debug("cannot read the %s %s", self.kind, key, exc_info=True)
        return self.objects.get(key), clean(error, 200) or "it is not valid"

    def _store(self, key: str, kept: T | None) -> None:
        if key in self.objects:
            for term in set(self._terms_of(self.objects.pop(key))):
                self._keys[term].remove(key)
                if not self._keys[term]:
                    del self._keys[term]
        if kept is not None:
            self.objects[key] = kept
            for term in self._terms_of(kept):
                self._keys.setdefault(term, set()).add(key)

    def _notify(self, changes: Mapping[str, T | None]) -> None:
        for reader in tuple(self.readers):
            reader(changes)


class Listing[T]:
    """Collects the pages of a list. Its table changes only when the list is complete."""

    def __init__(self, table: Table[T]) -> None:
        self._table = table
        self._objects: dict[str, T] = {}
        self._problems: dict[str, str] = {}

    def add(self, items: Iterable[Object], error: str = "") -> None:
        """Add objects. With an `error`, only their names are known."""
        for item in items:
            kept, problem = self._table._read(item, error)
            if kept is not None:
                self._objects[key_of(item)] = kept
            if problem:
                self._problems[key_of(item)] = problem

    def finish(self) -> None:
        """Replace the contents of the table."""
        self._table._replace(self._objects, self._problems)
