"""An optional ability of an engine: takes snapshots of the cluster's datastore, restores them, and prepares for HA."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from dataclasses import asdict, dataclass, fields
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.model import NodePlan

_MAX_TEXT = 253
"""Characters in a field of a snapshot's description. The longest one is a node name (RFC 1123)."""

EXTERNAL = "external"
"""The kind of a snapshot without objects."""

_WITH_COMMIT = re.compile(r"(v\d\S*\+(\w+?)\d+) \(\S*\)")
"""A version with its commit, as the description of a stored backup may have it: `v1.33.4+k3s1 (8dac81b2)`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """Describes a snapshot of a cluster's datastore. Contains no secret.

    `engine` and `version` name the Kubernetes that wrote it, and `node_name` the master. `kind` is "sqlite", "etcd" or
    "external". `cluster_uid` is the UID of the namespace kube-system, which identifies a cluster. A restore may
    download the release `version`, so spell it as `Upgrader.installed` does.
    """

    engine: str
    version: str
    kind: str
    cluster_uid: str
    node_name: str

    @property
    def is_external(self) -> bool:
        """True if the objects are in an external database. The snapshot then has only the tokens and the keys."""
        return self.kind == EXTERNAL

    def to_json(self) -> dict[str, str]:
        """Return the description in JSON types."""
        return asdict(self)

    @classmethod
    def from_json(cls, value: object) -> Snapshot:
        """Parse the result of `to_json`, which may be untrusted. Unknown keys are ignored. Raises EngineError."""
        given = value if isinstance(value, dict) else {}
        texts = {}
        for name in (field.name for field in fields(cls)):
            text = given.get(name)
            if not (isinstance(text, str) and 0 < len(text) <= _MAX_TEXT and text.isprintable()):
                raise EngineError(f"the snapshot's description has no valid {name}. Use another backup.")
            texts[name] = text
        found = _WITH_COMMIT.fullmatch(texts["version"])
        if found and found[2] == texts["engine"]:
            texts["version"] = found[1]
        return cls(**texts)


class Datastore(ABC):
    """The cluster's datastore, as seen from this machine. `Engine.datastore` returns it.

    All methods raise EngineError. They also work in a process that has applied no plan. A snapshot is a directory of
    regular files, without subdirectories; a name has at most 91 characters. The files contain the cluster's keys, so
    they have the mode 0600, and the directory 0700.

    With an external database, take a snapshot of the kind "external", with all that a new master needs to use that
    database. Raise ExternalDatastoreError if the engine cannot, or for the restore of objects into such a database.
    """

    @abstractmethod
    async def snapshot(self, directory: Path) -> Snapshot:
        """Write a complete snapshot of the datastore into a new or empty directory, and verify it.

        Called on a ready master. The API keeps serving, and memory use does not depend on the size of the data. After a
        failure, the directory is empty.
        """

    @abstractmethod
    async def final_snapshot(self, directory: Path) -> Snapshot:
        """Stop this master's API server, then take a snapshot, so that it contains every acknowledged write.

        Also works if the API server is already stopped, or if etcd has lost its quorum. Other masters are not stopped.
        The API server stays stopped, even after a failure or a reboot, until the next `Engine.apply`.
        """

    @abstractmethod
    async def stop_api(self) -> None:
        """Stop this master's API server and datastore until the next `Engine.apply`, even across a reboot.

        The data stays in place, and other pods keep running. Does nothing on a worker.
        """

    @abstractmethod
    async def check(self, snapshot: Snapshot, plan: NodePlan, size: int = 0) -> None:
        """Raise EngineError if this machine cannot restore the snapshot. Changes nothing.

        For example, the snapshot may come from a newer Kubernetes version.

        `plan` is a first master's, as for `restore`. If `size` (the bytes of the snapshot's files) is given, also check
        the free space in the engine's data directory.
        """

    @abstractmethod
    async def restore(self, directory: Path, snapshot: Snapshot, plan: NodePlan) -> NodePlan:
        """Restore a snapshot with this machine as the only master. Return the Kubernetes configuration to start.

        The machine may be a worker, a master, or without Kubernetes; its network must be attached. `plan` is a first
        master's, without `join` and `rejoin`. The result is that plan with the snapshot's `cluster_token` and
        `worker_token`, which later plans must have too. The files are verified before anything changes, and are not
        modified. Existing data is moved aside, never deleted. After an interruption, call this again. Never call it
        again after `Engine.apply`, since that would discard the writes in between.
        """

    async def check_restored(self) -> str:
        """Ask this master's ready API server whether it has the data of the last `restore` or conversion.

        Return "" if it has, if it had at an earlier call, or if there was none. Otherwise say what is wrong and
        what to do, as the rest of the sentence "The master runs, but …". Raise EngineError if it does not answer.
        `RestoreCheck` does all this. The commands report success only after it.
        """
        return ""

    async def token_digest(self) -> str:
        """Return a hash of the token that unlocks an external database, or "" if there is none.

        After a change, earlier snapshots no longer fit the database, so the master takes a new one at once.
        """
        return ""

    async def check_growth(self) -> None:  # noqa: B027 - etcd accepts more members as it is
        """Raise EngineError if no other master could join this one, even after `prepare_growth`. Changes nothing."""

    async def prepare_growth(self, plan: NodePlan) -> None:  # noqa: B027 - etcd accepts more members as it is
        """Prepare the only master for more masters, for example by converting SQLite to etcd. The API may pause.

        `plan` has the role CLUSTER_INIT; apply it only after this call has returned. Idempotent: after an interruption,
        call this again. After an EngineError the cluster runs as before, and the previous plan stays valid.
        """
