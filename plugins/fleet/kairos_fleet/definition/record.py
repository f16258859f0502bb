"""The cluster's definition, as a master publishes it in the ledger. No I/O."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from itertools import islice
from typing import Any

from kairos_core import ProtocolError
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_fleet.definition.copies import ExpectedCopy, read_copies
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.messages import number
from kairos_fleet.rollout.order import KEY_LENGTH
from kairos_fleet.rollout.state import MAX_KINDS, MAX_REASON
from kairos_sdk.blobs.store import Blob
from kairos_sdk.text import clean

KUBERNETES = "kubernetes"
"""The kind of rollout that changes the Kubernetes release in the `targets` of a definition."""

SETTINGS = "settings"
"""The kind of rollout that changes the applied settings in the `targets` of a definition."""

MAX_SHARED = 24
"""Shared settings in a definition. This and the next two limits keep it within one ledger entry."""

MAX_NAME = 60
"""Characters of the name of a shared setting."""

MAX_SHOWN = 100
"""Characters of its value, as the definition shows it."""

MAX_BEHIND = 32
"""Machines that an outcome lists as behind. More of them are shown only until their own ledger entries expire."""

INVALID = (KeyError, TypeError, ValueError, AttributeError, ProtocolError)
"""The errors with which a value in the wrong format fails to parse."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a rollout has ended. With `is_adopted`, it has changed the definition. `halt` says why `attempt` halted.

    `behind` has the keys of the machines that were offline when it completed, and have not made its change since.
    It is None if they are too many, or unknown.
    """

    id: str
    time: int
    is_adopted: bool = False
    attempt: int = 0
    halt: str = ""
    behind: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Shared:
    """A setting that all masters share. `shown` is its value without secrets; only masters have the real one."""

    scope: SettingScope
    shown: str


def may_be_same(one: str, other: str) -> bool:
    """Return True if two shown values may be the same value, of which one master's version hides more."""
    parts = one.split('"'), other.split('"')  # in JSON, `***` stands for one string only
    return len(parts[0]) == len(parts[1]) and all(_covers(a, b) or _covers(b, a) for a, b in zip(*parts, strict=True))


def _covers(masked: str, text: str) -> bool:
    if "***" not in masked:
        return masked == text
    return text.startswith(masked.partition("***")[0]) and text.endswith(masked.rpartition("***")[2])


@dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """The desired state of a cluster. `number` increases with each change, and is 0 until a master has published one.

    `cluster`, `generation` and `origin` are those of `ClusterInfo`. `uid` is the UID of the namespace kube-system.
    `targets` has the Kubernetes release and the applied settings, each as the target of that kind of rollout.
    `shared` is None until a master has been ready. `outcomes` describes the last rollout of each kind.
    `copies` are those outside the cluster. It is None if there has never been one.
    """

    cluster: str = ""
    generation: int = 0
    origin: str = ""
    number: int = 0
    uid: str = ""
    agent: str = ""
    targets: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    shared: Mapping[str, Shared] | None = None
    outcomes: Mapping[str, Outcome] = field(default_factory=dict)
    copies: tuple[ExpectedCopy, ...] | None = None

    @property
    def kubernetes(self) -> Target | None:
        """The Kubernetes release, or None if it is unknown."""
        return Target.from_json(self.targets[KUBERNETES]) if self.targets.get(KUBERNETES) else None

    @property
    def settings(self) -> Mapping[str, Any]:
        """The hash and size of the encrypted file of applied settings. Empty if there are none."""
        return self.targets.get(SETTINGS, {})

    @property
    def rank(self) -> tuple[int, int, str]:
        """Sorts definitions from old to new. A replaced master that still runs has an earlier generation."""
        fields = self.to_json()
        # All agents must break a tie in the same way, so this text must not change.
        copies = json.dumps(fields.pop("copies"), sort_keys=True) if "copies" in fields else ""
        behind = json.dumps([each.pop("behind") for _, each in sorted(fields["outcomes"].items())])
        return self.generation, self.number, json.dumps(fields, sort_keys=True) + copies + behind

    def to_json(self) -> dict[str, Any]:
        """Return the definition in JSON types."""
        fields = dict(json.loads(json.dumps(asdict(self))))
        if self.copies is None:
            del fields["copies"]
        return fields

    @classmethod
    def from_json(cls, value: Any) -> Definition | None:
        """Parse an untrusted definition. Return None if it is invalid."""
        try:
            shared = value.get("shared")
            outcomes = islice(value.get("outcomes", {}).items(), MAX_KINDS)
            return cls(
                generation=number(value, "generation"),
                number=number(value, "number"),
                targets=read_targets(value["targets"]),
                shared=None if shared is None else read_shared(shared),
                outcomes={clean(kind): _outcome(each) for kind, each in outcomes},
                copies=read_copies(value["copies"]) if "copies" in value else None,
                **{name: clean(value.get(name)) for name in ("cluster", "origin", "uid", "agent")},
            )
        except INVALID:
            return None


def read_targets(value: Any) -> dict[str, Mapping[str, Any]]:
    """Parse the `targets` of a definition. Raises one of INVALID."""
    targets: dict[str, Mapping[str, Any]] = {}
    if release := value.get(KUBERNETES):
        files = Target.from_json(release).files
        targets[KUBERNETES] = Target(clean(release["engine"]), clean(release["version"]), files).to_json()
    if settings := value.get(SETTINGS):
        blob = Blob(settings["sha256"], settings["size"])
        targets[SETTINGS] = {"sha256": blob.digest, "size": blob.size}
    return targets


def read_shared(value: Any) -> dict[str, Shared]:
    """Parse the masters' shared settings. Raises one of INVALID."""
    settings = islice(value.items(), MAX_SHARED)
    return {
        clean(name): Shared(SettingScope(each["scope"]), clean(each["shown"], MAX_SHOWN)) for name, each in settings
    }


def _outcome(value: Any) -> Outcome:
    behind = value.get("behind")
    return Outcome(
        id=clean(value["id"]),
        time=number(value, "time"),
        is_adopted=value["is_adopted"] is True,
        attempt=number(value, "attempt"),
        halt=clean(value["halt"], MAX_REASON),
        behind=None if behind is None else tuple(clean(key, KEY_LENGTH) for key in behind[:MAX_BEHIND]),
    )
