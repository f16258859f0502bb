"""The state of an application, as a master reports it to the API, the commands and the dashboard. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from kairos_apps.states import NO_AUTHORITY
from kairos_core import Drop, ProtocolError
from kairos_sdk.text import clean

MAX_TEXT = 800
"""Characters of a reason or a name. The scheduler's message about several nodes needs a few hundred."""

MAX_ITEMS = 16
"""Paths, addresses, workloads, nodes or images in one report. More would not fit into a table."""

MAX_CLAIMS = 64
"""Claims in one report. It is higher than `MAX_ITEMS`, because any of them may be the one without a backup."""

PAGE = 200
"""Reports in one answer of a master. Reading them takes some milliseconds of the event loop."""

_PLAIN_PATH = re.compile(r"/[-\w/~%@:.]*", re.ASCII)


class State(StrEnum):
    """Whether an application answers. The worst state comes first."""

    DOWN = "down"  # nothing answers, and waiting is unlikely to help
    IGNORED = "ignored"  # the host belongs to another namespace or to a machine, or is not valid
    DEGRADED = "degraded"  # something answers, but a path, a pod or the name is missing
    STARTING = "starting"  # nothing answers yet, and Kubernetes reports no error
    UNKNOWN = "unknown"  # it may work: no master answers, or Kubernetes cannot tell
    STOPPED = "stopped"  # scaled to zero
    READY = "ready"

    @property
    def rank(self) -> int:
        """0 for the worst state."""
        return _RANKS[self]


_RANKS = {state: rank for rank, state in enumerate(State)}

ANSWERING = (State.READY, State.DEGRADED, State.UNKNOWN)
"""The states in which an application may answer."""


class PathReport(NamedTuple):
    """The state of one path. `service` is NAMESPACE/NAME:PORT."""

    path: str
    service: str
    state: State
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """A host, which may be a wildcard, and what is behind it. A host that two namespaces ask for has two reports.

    `reason` says why it is not ready, and `remedy` what to do. `kind`, `namespace` and `name` are those of its Ingress
    or HTTPRoute. `service` is the backend of the shortest path, and `addresses` are those of the ingress controller.
    `workloads` are like "Deployment shop/web", and `claims` like "shop/data". If there are too many `paths`, those
    that are ready are left out first.
    """

    host: str
    state: State = State.UNKNOWN
    reason: str = ""
    remedy: str = ""
    kind: str = ""
    namespace: str = ""
    name: str = ""
    service: str = ""
    addresses: tuple[str, ...] = ()
    has_certificate: bool = False
    https_problem: str = ""
    https_remedy: str = ""
    paths: tuple[PathReport, ...] = ()
    workloads: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    images: tuple[str, ...] = ()
    claims: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()  # those that `remedy` names
    https_code: str = ""  # for an `https_problem` that programs treat in a special way: NO_AUTHORITY or NOT_ISSUED
    is_probe_failing: bool = False  # it is down only because the master's requests for its page fail

    @property
    def url(self) -> str:
        """The address for a browser, or "" if the host is ignored: it may lead to someone else's application."""
        if self.state is State.IGNORED:
            return ""
        scheme = "https" if self.has_certificate else "http"
        return f"{scheme}://{self.host}"

    @property
    def lacks_authority(self) -> bool:
        """True if its `https_problem` is that of the whole cluster."""
        return self.https_code == NO_AUTHORITY

    def to_json(self) -> dict[str, Any]:
        """Return the fields and the URL."""
        return {
            "host": self.host,
            "url": self.url,
            "state": self.state.value,
            **{name: getattr(self, name) for name in _TEXTS},
            "has_certificate": self.has_certificate,
            "is_probe_failing": self.is_probe_failing,
            **{name: list(getattr(self, name)) for name in _LISTS},
            "paths": [{**each._asdict(), "state": each.state.value} for each in self.paths],
        }

    @staticmethod
    def from_json(value: object) -> Report:
        """Parse a report, which may have more fields or fewer. Raises ProtocolError."""
        if not isinstance(value, Mapping) or not clean(value.get("host")):
            raise ProtocolError(Drop.MALFORMED, "the report on an application")
        fields: dict[str, Any] = {name: clean(value.get(name), MAX_TEXT) for name in ("host", *_TEXTS)}
        for name, limit in _LISTS.items():
            fields[name] = tuple(clean(each, MAX_TEXT) for each in _items(value.get(name), limit))
        paths = [_path(each) for each in _items(value.get("paths"), MAX_ITEMS) if isinstance(each, Mapping)]
        return Report(
            state=_state(value.get("state")),
            has_certificate=value.get("has_certificate") is True,
            is_probe_failing=value.get("is_probe_failing") is True,
            paths=tuple(paths),
            **fields,
        )


_TEXTS = ("reason", "remedy", "kind", "namespace", "name", "service", "https_problem", "https_remedy", "https_code")
_LISTS = {
    "addresses": MAX_ITEMS,
    "workloads": MAX_ITEMS,
    "nodes": MAX_ITEMS,
    "images": MAX_ITEMS,
    "claims": MAX_CLAIMS,
    "commands": MAX_ITEMS,
}


def matching(reports: Iterable[Report], host: str) -> list[Report]:
    """Return the reports whose host is, or covers, a name. The one that serves it comes first, ignored ones last."""
    host = host.lower().removesuffix(".")
    found = [each for each in reports if _covers(each, host)]
    return sorted(found, key=lambda each: (each.state is State.IGNORED, each.host != host, -len(each.host)))


def _covers(report: Report, host: str) -> bool:
    if not report.host.startswith("*."):
        return report.host == host
    if report.kind == "Ingress":  # its wildcard stands for one label, and that of an HTTPRoute for any number
        return host.partition(".")[2] == report.host[2:]
    return host.endswith(report.host[1:])


def first_path(report: Report) -> str:
    """Return the path of an application's first page: "" if it serves "/", or else its shortest working path."""
    paths = sorted(report.paths, key=lambda each: (each.state is not State.READY, len(each.path)))
    prefixes = [_plain_prefix(each.path) for each in paths]
    return "" if not prefixes or "/" in prefixes else prefixes[0]


def _plain_prefix(path: str) -> str:
    """Cut off the pattern of a path such as /wiki(/|$)(.*) or /wiki/.*"""
    match = _PLAIN_PATH.match(path.removeprefix("^"))
    return match[0].rstrip(".") if match else "/"


def _items(value: object, limit: int) -> list[Any]:
    return value[:limit] if isinstance(value, list) else []


def _state(value: object) -> State:
    """A later version may have more states."""
    return State(value) if isinstance(value, str) and value in _RANKS else State.UNKNOWN


def _path(value: Mapping[str, Any]) -> PathReport:
    return PathReport(
        path=clean(value.get("path"), MAX_TEXT),
        service=clean(value.get("service"), MAX_TEXT),
        state=_state(value.get("state")),
        reason=clean(value.get("reason"), MAX_TEXT),
    )
