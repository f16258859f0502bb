"""The requests that the restore, move and grow commands send to a node, and the progress that nodes publish. No I/O.

There is one request per cluster, and it is valid in one generation only.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

from kairos_core import JobHost
from kairos_sdk.errors import OperationError

PREFIX = "fleet/prepare/"
"""The key of a request is this prefix and the cluster's ID."""

REBUILD_PREFIX = "fleet/rebuild/"
"""The key of a `RebuildState` is this prefix and the cluster's network ID."""

TOPIC = "fleet-restore"
"""The topic of a node's progress in preparing a restore, a move of the master, or more masters."""

MAX_MESSAGE = 1000

NO_RELEASE = "no-release"
"""The `code` of a failure that `NoReleaseError` describes."""


class NoReleaseError(OperationError):
    """A node could restore a backup once it has the files of the backup's release."""


class Task(StrEnum):
    """The kind of work that a restore, move or grow command requests from a node."""

    STAGE = "stage"  # fetch, decrypt and check a backup
    FINAL_BACKUP = "final-backup"  # back up a paused master
    PREPARE_GROWTH = "prepare-growth"
    CHECK_APPLICATIONS = "check-applications"  # wait until those of the restored backup answer


WORK = {
    Task.STAGE: "fetch and check the backup",
    Task.FINAL_BACKUP: "stop its API server and back up its data",
    Task.PREPARE_GROWTH: "back up its data and prepare its datastore",
    Task.CHECK_APPLICATIONS: "check that the applications answer",
}
"""What a node does for each task, for messages."""


class Operation(StrEnum):
    """The command that has sent a request. Only the list of the work in progress depends on it."""

    RESTORE = "restore"
    MOVE_MASTER = "move-master"
    GROW = "grow"


class State(StrEnum):
    """A node's progress with a request from a restore, move or grow command."""

    WORKING = "working"
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A task that a restore, move or grow command sends to one node. `node` is that node's peer id.

    A STAGE request makes the node fetch and decrypt a backup. Its `id` later identifies the data to restore.

    STAGE also has the backup's file (`digest`, `size`), the peers that hold it, and its key, encrypted for the node.
    The node also tries to get the Kubernetes `release`, and answers with the version that it will run.
    With `is_test`, it runs a backup test instead, deletes the backup, and answers with the result.
    With `expects_no_objects`, the command has told the user that the objects are in an external database.

    A FINAL_BACKUP without `has_lease` comes from a command that will not ask for a hold, so it holds the pause itself.
    CHECK_APPLICATIONS fails after `timeout` seconds.
    """

    id: str
    task: Task
    node: str
    generation: int
    digest: str = ""
    size: int = 0
    sources: tuple[str, ...] = ()
    sealed_key: str = field(default="", repr=False)
    release: Mapping[str, Any] | None = field(default=None, hash=False)
    is_test: bool = False
    operation: Operation = Operation.RESTORE
    expects_no_objects: bool = False
    has_lease: bool = False
    timeout: int = 0

    def to_json(self) -> dict[str, Any]:
        names = {"task": self.task.value, "operation": self.operation.value}
        return asdict(self) | names | {"sources": list(self.sources)}

    @classmethod
    def from_json(cls, value: object) -> Request | None:
        """Parse an untrusted request. Return None if it is invalid, or has a task of a newer version."""
        match value:
            case {
                "id": str(id),
                "task": str(task),
                "node": str(node),
                "generation": int(generation),
                "digest": str(digest),
                "size": int(size),
                "sources": list(sources),
                "sealed_key": str(key),
                **rest,
            } if id.isascii() and id.isalnum() and len(id) <= 64 and task in list(Task):
                release = rest.get("release")
                return cls(
                    id=id,
                    task=Task(task),
                    node=node,
                    generation=generation,
                    digest=digest,
                    size=size,
                    sources=tuple(map(str, sources[:16])),
                    sealed_key=key,
                    release=release if isinstance(release, dict) else None,
                    is_test=rest.get("is_test") is True,
                    operation=next((each for each in Operation if each == rest.get("operation")), Operation.RESTORE),
                    expects_no_objects=rest.get("expects_no_objects") is True,
                    has_lease=rest.get("has_lease") is True,
                    timeout=seconds if type(seconds := rest.get("timeout")) is int else 0,
                )
        return None

    @property
    def context(self) -> bytes:
        """The bytes that are authenticated with the backup's encrypted key, so only this request can use the key."""
        return f"kairos restore {self.id}".encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """A node's published restore progress: its control plane's state, and its answer to the last request.

    `message` is the reason of a failure, the result of a task, or what it waits for. `code` tells programs the
    reason: `NO_RELEASE`, or "other". It is empty without a failure.
    A master `is_starting` until its Kubernetes is ready for the first time in this generation.

    After a restore or a growth, the master `is_ready` only once its API server has shown the right data. If it has
    other data, `mismatch` says which. Up to 0.8.0, no node `checks_data`.

    `held_pause` is the generation whose pause this master will not end by itself.
    """

    generation: int = 0
    has_data: bool = False
    is_ready: bool = False
    request: str = ""
    state: str = ""
    message: str = ""
    code: str = ""
    is_starting: bool = False
    checks_data: bool = False
    mismatch: str = ""
    held_pause: int = 0

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Progress:
        """Parse the restore progress that another node has published. A field of the wrong type gets its default."""
        defaults = asdict(cls())
        return cls(**{name: value[name] for name, each in defaults.items() if type(value.get(name)) is type(each)})


def read_requests(host: JobHost, prefix: str) -> Mapping[str, Any]:
    """Return what `Session.set_value` has written. Without an operator key it is not signed, as 0.9.0 expects."""
    return host.values(prefix) if host.operator is None else host.signed_values(prefix)
