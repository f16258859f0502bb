"""The shapes of the requests and responses of /api/v1. The responses and openapi.json are both built from them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, Literal, cast, dataclass_transform

from kairos_app.control.interface import MachineStatus, NodeStatus
from kairos_core.interfaces.job import Activity
from kairos_core.model import Finding, Role


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def shape[Shape](**rules: str) -> Callable[[type[Shape]], type[Shape]]:
    """Turn a class into a frozen dataclass that describes JSON. `rules` is its pydantic config, for openapi.json."""

    def make(described: type[Shape]) -> type[Shape]:
        cast("Any", described).__pydantic_config__ = rules  # only pydantic reads this
        return dataclass(frozen=True)(described)

    return make


@shape(title="Machine")
class MachineShape:
    """A `MachineStatus`: peer ids and roles as strings."""

    peer: str
    name: str
    kind: str
    role: str | None
    address: str | None
    underlay: str | None
    alive: bool
    engine: str
    message: str
    os: str
    arch: str
    version: str
    path: str
    relayed_by: str
    path_reason: str
    state: str
    silent_since: float | None
    has_voted: bool
    lacks_pod_network: bool
    reach: dict[str, list[str]]
    details: dict[str, str | int]


@shape(title="FindingKind")
class FindingKindShape:
    """A `FindingKind`: when a finding is worth a notification. `delay` is in seconds."""

    code: str
    delay: float
    cause: str
    is_per_machine: bool
    notifies_as_note: bool


@shape(title="Finding")
class FindingShape:
    """A `Finding` of the doctor; `verdict` is ok, note or wrong."""

    check: str
    verdict: str
    message: str
    remedy: str
    code: str
    subject: str
    commands: list[str]
    kind: FindingKindShape | None


@shape(title="Activity")
class ActivityShape:
    """An operation in progress. `machines` are peer ids, and `state` is running, waiting, paused or halted."""

    kind: str
    title: str
    machines: list[str]
    state: str
    message: str
    follow_command: str
    stop_command: str


@shape(title="Status")
class StatusShape:
    """A `NodeStatus`."""

    me: MachineShape
    network_id: str
    phase: str
    cluster_id: str | None
    guarantee: str
    machines: list[MachineShape]
    entries: int
    drops: dict[str, int]
    plugins: list[dict[str, str]]
    warnings: list[str]
    milestones: dict[str, float]
    generation: int
    digest: str
    networks: dict[str, dict[str, float]]
    verdict: FindingShape
    quorum: int
    expected: int
    nat: str
    network_hash: str
    facts: dict[str, str]
    needed: int
    findings: list[FindingShape]
    activities: list[ActivityShape]
    searching: str
    has_external_datastore: bool
    is_engine_settled: bool
    was_never_ready: bool


@shape(title="Entry")
class EntryShape:
    """One ledger entry; in the event stream, a `value` of null is a delete."""

    bucket: str
    key: str
    value: Any


@shape(title="Event")
class EventShape:
    """An event of the cluster, with the Unix time at which this node saw it."""

    at: float
    verdict: str
    message: str


@shape(extra="forbid")
class RoleWish:
    """The role that a node should take; `auto` lets the network decide."""

    role: Role | Literal["auto"]


@shape(extra="forbid")
class GenerationWish:
    """`force`: replace the cluster even if it is still running."""

    force: bool = False


@shape(extra="forbid")
class LeaveWish:
    """`force`: leave immediately, without waiting to be drained and removed from the cluster."""

    force: bool = False


@shape(extra="forbid")
class ClusterWish:
    """The cluster to join."""

    cluster_id: str


@shape()
class ErrorDetail:
    """The error of a failed request: a machine-readable code, a message, advice, and a shell command."""

    code: str
    message: str
    advice: str | None = None
    command: str | None = None


@shape(title="Error")
class ErrorShape:
    """The body of every error."""

    error: ErrorDetail


def machine_document(machine: MachineStatus) -> dict[str, Any]:
    """Convert a machine's status to a JSON-serializable dictionary."""
    return {**_fields_of(machine, MachineShape), "peer": str(machine.peer), "reach": machine.reach.encode() or {}}


def status_document(status: NodeStatus) -> dict[str, Any]:
    """Return a status as JSON types."""
    return {
        **_fields_of(status, StatusShape),
        "me": machine_document(status.me),
        "machines": [machine_document(machine) for machine in status.machines],
        "drops": dict(status.drops),
        "plugins": [dict(plugin) for plugin in status.plugins],
        "milestones": dict(status.milestones),
        "networks": {name: dict(figures) for name, figures in status.networks.items()},
        "verdict": finding_document(status.verdict),
        "findings": [finding_document(finding) for finding in status.findings],
        "activities": [activity_document(activity) for activity in status.activities],
    }


def activity_document(activity: Activity) -> dict[str, Any]:
    """Return an operation in progress as JSON types."""
    return {**_fields_of(activity, ActivityShape), "machines": [str(peer) for peer in activity.machines]}


def finding_document(finding: Finding) -> dict[str, Any]:
    """Return a finding as JSON types."""
    kind = _fields_of(finding.kind, FindingKindShape) if finding.kind else None
    return {**_fields_of(finding, FindingShape), "commands": list(finding.commands), "kind": kind}


def _fields_of(value: object, described: Any) -> dict[str, Any]:
    return {each.name: getattr(value, each.name) for each in fields(described)}
