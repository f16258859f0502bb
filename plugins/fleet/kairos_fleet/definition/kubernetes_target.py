"""Describes the Kubernetes release to upgrade to, and checks which version changes are allowed. No I/O.

Source: https://kubernetes.io/releases/version-skew-policy/
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from kairos_core.version import release_order, version_numbers
from kairos_fleet.inventory.versions import MAX_KUBELET_LAG
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.blobs.store import Blob
from kairos_sdk.engine.etcd_versions import etcd_step_problem, is_etcd_downgrade

KIND = "kubernetes"

MAX_FILES = 24
"""Files of a release for one CPU. An order must have room for those of two releases."""

_NO_ETCD: Mapping[str, str] = MappingProxyType({})
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv6l": "arm", "armv7l": "arm", "armv8l": "arm"}


@dataclass(frozen=True, slots=True)
class Target:
    """The Kubernetes release to upgrade to.

    `files` is keyed by CPU architecture and file name. If `files` is empty, each machine uses its own copy of the
    release.
    """

    engine: str
    version: str
    files: Mapping[str, Mapping[str, Blob]] = field(default_factory=dict)

    @property
    def blobs(self) -> list[Blob]:
        """The files for all CPUs."""
        return list(dict.fromkeys(blob for blobs in self.files.values() for blob in blobs.values()))

    def completed_by(self, other: Target) -> Target:
        """Return this release with the files that only `other` has, if that is the same release."""
        if (other.engine, other.version) != (self.engine, self.version):
            return self
        files = {arch: dict(blobs) for arch, blobs in self.files.items()}
        for arch, blobs in other.files.items():
            own = files.setdefault(arch, {})
            for name, blob in blobs.items():
                if name not in own and blob not in own.values() and len(own) < MAX_FILES:
                    own[name] = blob
        return Target(self.engine, self.version, files)

    def to_json(self) -> dict[str, Any]:
        """Return this Kubernetes release in JSON types."""
        files = {
            arch: {name: [blob.digest, blob.size] for name, blob in blobs.items()} for arch, blobs in self.files.items()
        }
        return {"engine": self.engine, "version": self.version, "files": files}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Target:
        """Parse a Kubernetes release from the JSON in a signed order. This is the inverse of `to_json`."""
        files = {arch: {name: Blob(*blob) for name, blob in blobs.items()} for arch, blobs in value["files"].items()}
        return cls(value["engine"], value["version"], files)


def is_archive(name: str) -> bool:
    """Return True if this file of a release has container images."""
    return ".tar" in name


def architecture_of(machine: str) -> str:
    """Convert the output of `uname -m` to the architecture name that Kubernetes releases use, such as amd64."""
    return _ARCHITECTURES.get(machine, machine)


def minor_of(version: str | None) -> int | None:
    """Return the minor number of a Kubernetes version (34 for v1.34.3+k3s1), or None if the version is unknown."""
    numbers = version_numbers(version or "")
    return numbers[1] if numbers else None


def is_within_skew(version: str | None, master: str, *, is_master: bool) -> bool:
    """Return True if a machine with this version may join a cluster whose oldest master has the version `master`."""
    own = minor_of(version)
    theirs = minor_of(master)
    return own is not None and theirs is not None and 0 <= theirs - own <= (0 if is_master else MAX_KUBELET_LAG)


def needs_restore(installed: str, version: str, etcd: Mapping[str, str]) -> bool:
    """Return True if a master cannot go back to `version` with its data. `etcd` is as in `step_problem`."""
    own = minor_of(installed)
    wanted = minor_of(version)
    return (own is not None and wanted is not None and wanted < own) or is_etcd_downgrade(etcd, installed, version)


def step_problem(
    installed: str, version: str, minor_upgrade_problem: str, etcd: Mapping[str, str] = _NO_ETCD, *, options: str = ""
) -> str:
    """Return why a master must not change from one version to another, or "". `options` end its advice.

    `etcd` is the engine's `Upgrader.etcd_versions`, or empty if the master has another datastore.
    """
    own = minor_of(installed)
    wanted = minor_of(version)
    if own is None or wanted is None:
        return "its version of Kubernetes is unknown. Wait until it is ready: kairos status"
    if needs_restore(installed, version, etcd):
        return (
            f"it has {installed}, and a master cannot go back to {version} with its data. To restore the backup from "
            "before the upgrade, and lose all later changes: kairos rollout undo"
        )
    if wanted > own + 1:
        command = f"kairos upgrade kubernetes v1.{own + 1}{options}"
        return f"it has {installed}, and a master must not skip a minor version. First run: {command}"
    return etcd_step_problem(etcd, installed, version) or (minor_upgrade_problem if wanted > own else "")


def cluster_problems(
    machines: Sequence[Machine], version: str, etcd: Mapping[str, str] = _NO_ETCD, *, options: str = ""
) -> list[str]:
    """Return the reasons why a cluster must not be upgraded to a version; each starts with a machine's name."""
    problems = []
    wanted = minor_of(version) or 0
    for each in machines:
        own = minor_of(each.kubernetes)
        problem = ""
        if each.is_master:
            problem = step_problem(each.kubernetes, version, each.minor_upgrade_problem, etcd, options=options)
            if not problem and release_order(each.kubernetes) > release_order(version):
                problem = f"it has the newer {each.kubernetes}. To undo the last patch upgrade: kairos rollout undo"
        elif own is not None and wanted - own > MAX_KUBELET_LAG:
            problem = (
                f"it has {each.kubernetes}, which would be more than {MAX_KUBELET_LAG} minor versions behind the "
                "masters. Upgrade it to their current version first, or give it up with its local volumes: kairos node "
                "remove"
            )
        problems += [f"{each.name}: {problem}"] if problem else []
    return problems
