"""Finds a Kubernetes that Kairos did not set up, so that no engine changes it.

A Kubernetes is there if it has data or a process. A binary or a unit alone is not enough: the Kairos OS ships both, and
users install them for Kairos. It is Kairos' own if its engine has a record, or if its service has Kairos' mark, which
outlasts a lost record. The functions only read, and block unless they are coroutines.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.interfaces.job import JobHost
from kairos_core.model import Cause, Finding, FindingKind, NodePlan, Severity
from kairos_sdk.engine.distributions import DISTRIBUTIONS, K0S, K3S, KUBELET, Distribution
from kairos_sdk.engine.traces import data_directories, find_process, services_of
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.definition import MARK, Home
from kairos_sdk.service.installed_files import Disk, under_root

ADOPTED = "/var/lib/kairos/engine_k3s/adopted.json"
"""The k3s engine keeps this file while it runs a k3s that it has taken over with its data."""

RECHECK = 60.0
"""Seconds after which a waiting job looks again, unless the engine's state changes. Each look reads all units."""

_FOREIGN_KUBERNETES = FindingKind("foreign-kubernetes", cause=Cause.ANY_PROBLEM, is_per_machine=True)


@dataclass(frozen=True, slots=True)
class Intent:
    """What an engine is about to set up.

    Set `service` only if the user's settings alone decide how it starts (see `is_self_contained`). The engine may then
    run the Kubernetes that already has this service and this data directory.
    """

    engine: str
    data_directory: str = ""
    service: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignKubernetes:
    """A Kubernetes that Kairos did not set up. `evidence` is one of its files, or its process."""

    name: str
    evidence: str
    remedy: str
    is_running: bool

    def __str__(self) -> str:
        return f"a Kubernetes that Kairos did not set up ({self.name}: {self.evidence})"

    def finding(self) -> Finding:
        message = f"this machine has {self}, so Kairos leaves it alone and starts none"
        return Finding("Kubernetes", Severity.WRONG, message, self.remedy, kind=_FOREIGN_KUBERNETES)


def is_self_contained(plan: NodePlan) -> bool:
    """Return True if a plan gives Kubernetes neither a token nor an address in the VPN, as without a network token."""
    return plan.join is None and plan.cluster_token is None and not plan.attachment.carries_pods


def find_foreign(root: Path, intent: Intent) -> ForeignKubernetes | None:
    """Return the Kubernetes that keeps an engine from setting up its own, or None.

    An engine that already has its own gets None, at the cost of reading its record. So does an engine of a third party,
    whose Kubernetes would look like anybody else's.
    """
    return None if _is_free(root, intent.engine) else next(_foreign(root, intent), None)


def refuse_foreign(root: Path, intent: Intent) -> None:
    """Raise EngineError if `find_foreign` finds a Kubernetes. Call it before any change."""
    if found := find_foreign(root, intent):
        finding = found.finding()
        raise EngineError(f"{finding.message}; {finding.remedy}")


def examine_foreign(root: Path, engine: str, intents: Iterable[Intent] = ()) -> Finding | None:
    """Implement `Engine.foreign_kubernetes`. `intents` is not read if the engine already has its own Kubernetes."""
    if _is_free(root, engine):
        return None
    for intent in dict.fromkeys(intents) or [Intent(engine)]:
        if found := find_foreign(root, intent):
            return found.finding()
    return None


def find_neighbor(root: Path, engine: str) -> ForeignKubernetes | None:
    """Return a foreign Kubernetes beside an engine's own. The two share the kubelet's directory and iptables chains."""
    return next(_foreign(root, Intent(engine)), None)


def refuse_running_neighbor(root: Path, engine: str) -> None:
    """Raise EngineError if the removal of an engine's Kubernetes would break a foreign one that runs."""
    for found in _foreign(root, Intent(engine)):
        if found.is_running:
            raise EngineError(
                f"this machine also runs {found}. The removal of Kairos' own would break its pods, so stop it first."
            )


async def wait_while_foreign(host: JobHost) -> None:
    """Return once no foreign Kubernetes keeps the node's engine waiting. For jobs that would change its traffic."""
    while host.engine is not None:
        state = host.engine_state
        if await host.engine.foreign_kubernetes() is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(RECHECK):
                await host.wait_until(lambda: host.engine_state is not state)  # noqa: B023 - it is awaited at once


def _is_free(root: Path, engine: str) -> bool:
    return all(_is_ours(root, each) for each in DISTRIBUTIONS if engine and each.engine == engine)


def _foreign(root: Path, intent: Intent) -> Iterator[ForeignKubernetes]:
    has_own_kubelet = False
    for distribution in DISTRIBUTIONS:
        if _is_ours(root, distribution):
            has_own_kubelet |= distribution is K0S
            continue
        is_wanted = distribution.engine == intent.engine
        data = list(_data(root, distribution, [intent.data_directory] if is_wanted and intent.data_directory else []))
        process = "" if distribution is KUBELET and has_own_kubelet else find_process(root, distribution)
        if not data and not process:
            continue
        if is_wanted and intent.service and _is_described(root, distribution, intent, data, runs=bool(process)):
            has_own_kubelet |= distribution is K0S
            continue
        yield ForeignKubernetes(
            name=distribution.name,
            evidence="/".join(data[0]) if data else process,
            remedy=_remedy(distribution, intent.engine),
            is_running=bool(process),
        )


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


def _remedy(distribution: Distribution, engine: str) -> str:
    if distribution is not K3S:
        return f"to use this machine, first remove that Kubernetes, which deletes its data: {distribution.removal}"
    if engine == K3S.engine:
        return "to take it over with its data: kairos deploy --adopt HOST..."
    return "to take it over with its data, choose the engine k3s, and run: kairos deploy --adopt HOST..."
