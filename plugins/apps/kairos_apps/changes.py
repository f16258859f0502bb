"""Describes a write to Kubernetes that the master has planned."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from kairos_sdk.kubernetes.client import Object


class Action(Enum):
    """The kind of write."""

    APPLY = auto()
    """Create it from the body, or update it if Kairos owns it."""

    APPLY_ONCE = auto()
    """Like APPLY, for a kind that is not watched. It is repeated only rarely."""

    DELETE = auto()
    """Delete it if Kairos owns it."""

    ISSUE = auto()
    """Fill a Secret with a new certificate for the body's `hosts`."""

    CREATE_KEY = auto()
    """Create the Secret with the key of the cluster's CA."""

    REMOVE_TLS = auto()
    """Remove a tls section that Kairos has left in a user's Ingress."""


class Target(NamedTuple):
    """A Kubernetes object. `kind` has the form that the client takes."""

    kind: str
    namespace: str
    name: str

    @classmethod
    def of(cls, kind: str, key: str) -> Target:
        """Return the target for a key of the form NAMESPACE/NAME."""
        namespace, _, name = key.partition("/")
        return cls(kind, namespace, name)

    def __str__(self) -> str:
        path = f"{self.namespace}/{self.name}".removeprefix("/")
        return f"{self.kind.rpartition('/')[2]} {path}"


@dataclass(frozen=True, slots=True)
class Change:
    """One write. It may be repeated, because the watch shows its result only a moment later."""

    action: Action
    target: Target
    body: Object = field(default_factory=dict)
