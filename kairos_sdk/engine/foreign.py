"""Finds a Kubernetes that Kairos did not set up, so that no engine changes it.

A Kubernetes is there if it has data or a process. A binary or a unit alone is not enough: the Kairos OS ships both, and
users install them for Kairos. It is Kairos' own if its engine has a record, or if its service has Kairos' mark, which
outlasts a lost record. All functions block, and only read.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.model import Finding, Severity
from kairos_sdk.engine.distributions import DISTRIBUTIONS, KUBELET, Distribution
from kairos_sdk.engine.traces import data_directories, find_process, services_of
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.definition import MARK, Home
from kairos_sdk.service.installed_files import Disk, under_root

__all__ = ["ForeignKubernetes", "Intent", "examine_foreign", "find_foreign", "refuse_foreign"]


@dataclass(frozen=True, slots=True)
class Intent:
    """What an engine is about to set up.

    Set `service` only if the user's settings alone decide how it starts, with no token from Kairos. The engine may then
    run the Kubernetes that already has this service and this data directory.
    """

    engine: str = ""
    data_directory: str = ""
    service: str = ""


@dataclass(frozen=True, slots=True)
class ForeignKubernetes:
    """A Kubernetes that Kairos did not set up. `evidence` is one of its files, or its process."""

    name: str
    evidence: str
    remedy: str

    def __str__(self) -> str:
        return f"a {self.name} that Kairos did not set up ({self.evidence})"

    @property
    def message(self) -> str:
        return f"this machine has {self}. Kairos leaves it alone, and starts no Kubernetes here"


def find_foreign(root: Path = Path("/"), intent: Intent | None = None) -> ForeignKubernetes | None:
    """Return a Kubernetes that Kairos did not set up on this machine, or None.

    An engine that has already set up its own gets None, at the cost of reading its record.
    """
    intent = intent or Intent()
    if any(each.engine == intent.engine and _is_ours(root, each) for each in DISTRIBUTIONS if each.engine):
        return None
    has_own = False
    for distribution in DISTRIBUTIONS:
        if _is_ours(root, distribution):
            has_own = True
            continue
        is_wanted = bool(intent.engine) and distribution.engine == intent.engine
        given = [intent.data_directory] if is_wanted and intent.data_directory else []
        data = list(_data(root, distribution, given))
        may_be_ours = distribution is KUBELET and has_own  # k0s starts a kubelet too
        process = "" if may_be_ours else find_process(root, distribution)
        if not data and not process:
            continue
        if is_wanted and intent.service and _is_described(root, distribution, intent, data, runs=bool(process)):
            has_own = True
            continue
        evidence = "/".join(data[0]) if data else process
        return ForeignKubernetes(distribution.name, evidence, _remedy(distribution, intent))
    return None


def refuse_foreign(root: Path, intent: Intent) -> None:
    """Raise EngineError if the machine has a Kubernetes that Kairos did not set up. Call it before any change."""
    if found := find_foreign(root, intent):
        raise EngineError(f"{found.message}. {found.remedy[0].upper()}{found.remedy[1:]}")


def examine_foreign(root: Path, intents: list[Intent]) -> list[Finding]:
    """Return the doctor's finding if the engine would refuse one of these setups."""
    for intent in dict.fromkeys(intents):
        if found := find_foreign(root, intent):
            return [Finding("Kubernetes", Severity.WRONG, found.message, found.remedy, code="foreign-kubernetes")]
    return []


def _is_ours(root: Path, distribution: Distribution) -> bool:
    if not distribution.engine:
        return False
    home = Home(state=f"/var/lib/kairos/engine_{distribution.engine}", settings=distribution.settings)
    try:
        state = Disk(home, root).state()
    except EngineError:  # there is a record, and the engine reports what is wrong with it
        return True
    if state.service or state.data_directory:  # a restore records the directory first
        return True
    return any(MARK in read_or_empty(under_root(root, name)) for name in _marked_files(distribution))


def _marked_files(distribution: Distribution) -> Iterator[str]:
    for service in distribution.services:
        yield f"/etc/systemd/system/{service}.service"
        yield f"/etc/systemd/system/{service}.service.d/00-kairos.conf"
        yield f"/etc/init.d/{service}"
        yield f"{distribution.settings}/{service}.env"


def _data(root: Path, distribution: Distribution, given: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each file that only a started Kubernetes has, as its data directory and its name there."""
    for directory in dict.fromkeys(map(os.path.normpath, (*given, *data_directories(root, distribution)))):
        for name in (*distribution.master_data, *distribution.node_data):
            if os.path.exists(under_root(root, directory) / name) and not _is_left_over(root, directory, name):
                yield directory, name


def _is_left_over(root: Path, directory: str, name: str) -> bool:
    """Return True for a file that the removal of k3s has kept, because the user has linked its directory elsewhere.

    That removal deletes the unpacked programs in `data`, which every started k3s has.
    """
    top = under_root(root, directory)
    part = name.partition("/")[0]
    return part in ("server", "agent") and os.path.islink(top / part) and not os.path.exists(top / "data")


def _is_described(
    root: Path, distribution: Distribution, intent: Intent, data: list[tuple[str, str]], *, runs: bool
) -> bool:
    """Return True if the Kubernetes that is there has the data directory, the role and the service of the intent."""
    if any(directory != os.path.normpath(intent.data_directory) for directory, _ in data):
        return False
    is_master = any(name in distribution.master_data for _, name in data)
    if data and is_master != (intent.service == distribution.services[0]):
        return False
    services = services_of(root, distribution)
    if any(each.is_enabled and each.name != intent.service for each in services):
        return False
    return not runs or any(each.name == intent.service for each in services)


def _remedy(distribution: Distribution, intent: Intent) -> str:
    if distribution.engine != "k3s":
        return f"to use this machine, first remove that Kubernetes and its data: {distribution.removal}"
    if intent.engine in ("", "k3s"):
        return "to take it over with its data: kairos deploy --adopt HOST..."
    return "to take it over with its data, choose the engine k3s, and run: kairos deploy --adopt HOST..."
