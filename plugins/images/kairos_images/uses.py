"""Describes the workloads that use an image, as masters report them. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from kairos_core import Drop, ProtocolError

MAX_USERS = 20
"""Workloads that are named for one image. The others are only counted."""

MAX_NAME = 253
"""Characters of an object's name in Kubernetes."""

MAX_KIND = 63
"""Characters of a kind or a namespace."""


class Workload(NamedTuple):
    """The object that a user thinks of: the Deployment, and not its ReplicaSets or pods."""

    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"

    @classmethod
    def of(cls, kind: object, namespace: object, name: object) -> Workload:
        """Return a workload whose parts are safe in a terminal and a shell. An owner reference may have any text."""
        return cls(plain(kind, MAX_KIND), plain(namespace, MAX_KIND), plain(name, MAX_NAME))


class User(NamedTuple):
    """A workload that uses an image. It `is_past` if only its earlier revisions or its finished Jobs name the image."""

    workload: Workload
    is_past: bool

    def __str__(self) -> str:
        return f"{self.workload} (history)" if self.is_past else str(self.workload)


@dataclass(frozen=True, slots=True)
class Users:
    """The first users of an image, and the number of all. Those that are not past come first."""

    named: Sequence[User] = ()
    count: int = 0

    @classmethod
    def of(cls, users: Iterable[User]) -> Users:
        """Name each workload once."""
        first: dict[Workload, User] = {}
        for user in sorted(set(users), key=lambda each: (each.is_past, each.workload)):
            first.setdefault(user.workload, user)
        return cls(tuple(first.values())[:MAX_USERS], len(first))

    @classmethod
    def from_json(cls, document: Any) -> Users:
        """Read a master's or an agent's answer. Raises ProtocolError."""
        match document:
            case {"workloads": list(rows), "count": int(count)} if count >= len(rows):
                return cls(tuple(map(_read_user, rows[:MAX_USERS])), count)
        raise ProtocolError(Drop.MALFORMED, "the users of an image")

    def to_json(self) -> dict[str, Any]:
        rows = [{**user.workload._asdict(), "is_past": user.is_past} for user in self.named]
        return {"workloads": rows, "count": self.count}

    def describe(self, limit: int = MAX_USERS) -> str:
        """Return a list for people, such as "Deployment default/shop and 2 more"."""
        text = ", ".join(map(str, self.named[:limit]))
        more = self.count - len(self.named[:limit])
        return f"{text} and {more} more" if more else text


def plain(text: object, limit: int) -> str:
    """Shorten a name, and replace the characters that no valid name of an object or an image has."""
    return re.sub(r"[^\w.:/@-]", "_", str(text)[:limit], flags=re.ASCII)


def _read_user(row: Any) -> User:
    match row:
        case {"kind": str(kind), "namespace": str(namespace), "name": str(name), "is_past": bool(is_past)}:
            return User(Workload.of(kind, namespace, name), is_past)
    raise ProtocolError(Drop.MALFORMED, "a user of an image")
