"""Keeps values that are computed from other data, and computes again only those that a change concerns. No I/O."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any


class Derived:
    """`compute` returns the value of a key. It calls `uses` for all data that it reads, and `value_of` for other keys.

    A key stays from `add` until `remove`, or for as long as another value needs it.
    """

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self.values: dict[Hashable, Any] = {}
        self._compute = compute
        self._stale: OrderedDict[Hashable, None] = OrderedDict()
        self._used: dict[Hashable, set[Hashable]] = {}
        self._users: dict[Hashable, set[Hashable]] = {}
        self._in_use: set[Hashable] = set()

    @property
    def backlog(self) -> int:
        """The number of values that are outdated."""
        return len(self._stale)

    def add(self, key: Hashable) -> None:
        """Have the value of a key computed, for the first time or again."""
        self._used.setdefault(key, set())
        self._stale[key] = None

    def remove(self, key: Hashable) -> None:
        """Forget a key, and those that only it has needed."""
        self.values.pop(key, None)
        self._stale.pop(key, None)
        for term in self._used.pop(key, ()):
            self._release(key, term)

    def uses(self, term: Hashable) -> None:
        """Note that the value that is being computed depends on some data."""
        self._in_use.add(term)

    def value_of(self, key: Hashable) -> Any:
        """Return another value for the one that is being computed. It is None until it has been computed itself."""
        self.uses(key)
        if key not in self._used:
            self.add(key)
        return self.values.get(key)

    def count_users(self, term: Hashable) -> int:
        """Return the number of values that depend on some data."""
        return len(self._users.get(term, ()))

    def touch(self, term: Hashable) -> None:
        """Mark the values that depend on some data as outdated."""
        for key in self._users.get(term, ()):
            self._stale[key] = None

    def step(self) -> Hashable:
        """Compute the value that has been outdated longest, and return its key. Raises KeyError if there is none."""
        key, _ = self._stale.popitem(last=False)
        self._in_use = set()
        value = self._compute(key)
        before = self._used[key]
        self._used[key] = self._in_use
        for term in self._in_use - before:
            self._users.setdefault(term, set()).add(key)
        for term in before - self._in_use:
            self._release(key, term)
        if value != self.values.get(key):
            self.values[key] = value
            self.touch(key)
        return key

    def _release(self, key: Hashable, term: Hashable) -> None:
        self._users[term].remove(key)
        if not self._users[term]:
            del self._users[term]
            self.remove(term)
