"""The observed state of a cluster at one moment. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kairos_testing.kubernetes.kubectl import is_ready
from kairos_testing.lifecycle.adapter import KubernetesProcess
from kairos_testing.lifecycle.stored_backups import StoredBackup

Row = Mapping[str, Any]

INSIDE = "from the machines"
OUTSIDE = "from the outside copy"
"""The two places of backups."""

type Stores = Mapping[str, frozenset[StoredBackup]]
"""The backups in each readable disk or directory. Its name changes with each accident that may destroy some."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineView:
    """A machine that should be a member. `process` is None if it is off, or Kubernetes does not run there."""

    disk: str
    is_on: bool = True
    process: KubernetesProcess | None = None
    build: str = ""  # of the running agent
    first_starts: Sequence[KubernetesProcess] = ()  # since the last check: its very first, or the first as a master
    key_files: Sequence[str] = ()  # readable files with a key of the cluster, if it is no master


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A Node of Kubernetes."""

    is_ready: bool = True
    is_cordoned: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiView:
    """The objects in the API server."""

    uid: str
    nodes: Mapping[str, Node]
    objects: frozenset[str] = frozenset()
    deployed: frozenset[str] = frozenset()
    colleagues: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeView:
    """The node that a PersistentVolume names, and the number in its directory there, if that can be read."""

    node: str
    data: int | None
    backups: Mapping[str, frozenset[StoredBackup]] = field(default_factory=dict)  # by machine, also if that is off
    created: float = 0  # a move creates the PersistentVolume again, also when it is repeated after a cluster's restore

    @property
    def newest(self) -> StoredBackup | None:
        return max((backup for each in self.backups.values() for backup in each), default=None)

    def holders(self, *ids: str) -> set[str]:
        """Return the names of the machines that have one of these backups."""
        return {name for name, backups in self.backups.items() if any(each.id in ids for each in backups)}


@dataclass(frozen=True, slots=True, kw_only=True)
class OutsideCopyView:
    """The content of the bucket, the machines that could write to it, and what Kairos says about it."""

    newest_backup: str  # the id of the cluster's
    backups: Sequence[str] = ()  # the ids in the copy, newest first
    destroyed: Sequence[str] = ()  # the files that power cuts have erased, except those of the cluster's backups
    volume_backups: frozenset[StoredBackup] = frozenset()
    damage: Sequence[str] = ()  # at any moment so far
    intrusions: Sequence[str] = ()  # changes by a cluster that does not own the directory
    key_files: Mapping[str, Sequence[str]] = field(default_factory=dict)  # those with any access key, by live machine
    current_key_holders: frozenset[str] = frozenset()
    summary: str = ""
    notes: Sequence[str] = ()  # the problems that Kairos reports, even if they are too small for a warning


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The machines, the laptop's status and rollouts, and Kubernetes. `api` may be why it was not read."""

    machines: Mapping[str, MachineView]
    api: ApiView | str
    members: Sequence[Row] = ()  # the status' rows, without laptops
    complaints: Sequence[str] = ()  # what the status shows above its table, unless all is well
    findings: Sequence[Row] = ()  # those below the status' summary. Each is also one of the complaints
    unix_now: float = 0
    rollouts: Sequence[Row] = ()
    rollout_machines: Sequence[str] = field(default=())  # the names that a new rollout knows, also those that are away
    key_holders: Sequence[str] | None = None  # the names in the list of the machines that have or had the keys
    volumes: Mapping[str, VolumeView] = field(default_factory=dict)  # by claim
    images: Mapping[str, Row] = field(default_factory=dict)  # the current rows of the list, by tag
    wrongly_evicted: frozenset[str] = frozenset()  # the machines that have lost a pod without a long outage
    changed_foreign_files: Mapping[str, Sequence[str]] = field(default_factory=dict)  # by machine, also a former one
    outside_copy: OutsideCopyView | None = None  # once a step has set one up
    backups: Mapping[str, Stores] = field(default_factory=dict)  # by place
    plans: Sequence[str] = ()  # the output of the commands since the last check


def members_of(status: Row | None) -> list[Row]:
    """Return the rows of a status that are not laptops."""
    return [each for each in status["machines"] if each["kind"] == "node"] if status else []


def nodes_by_machine(nodes: Sequence[Row], kept: Mapping[str, str]) -> dict[str, Node]:
    """Return the Nodes by the names of their machines. `kept` has the machines of the Nodes with a suffix.

    A machine's second Node keeps its own name, so that an invariant reports it.
    """
    found = {
        each["metadata"]["name"]: Node(is_ready=is_ready(each), is_cordoned="unschedulable" in each["spec"])
        for each in nodes
    }
    for node, machine in kept.items():
        if node in found and machine not in found:
            found[machine] = found.pop(node)
    return found


def complaints_of(status: Row | None) -> list[str]:
    """Return a status' problems with their advice. There are none if it is healthy."""
    if status is None:
        return ["the laptop's bridge does not answer"]
    verdict = status["verdict"]
    first = [] if verdict["verdict"] == "ok" else [f"{verdict['message']} -> {verdict['remedy']}"]
    return [*first, *status["warnings"]]
