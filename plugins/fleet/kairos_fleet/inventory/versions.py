"""Summarizes the versions in a cluster, and checks them against the version skew policy of Kubernetes. No I/O.

Source: https://kubernetes.io/releases/version-skew-policy/
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from kairos_core import Finding, PeerId, Severity
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_fleet.inventory.certificate_expiry import Expiry

OLDEST_MINOR = 31
"""The oldest Kubernetes that Kairos supports. Its admission policies and its files for kubeadm need this version."""

MAX_KUBELET_LAG = 3
"""Minor versions by which a kubelet may be older than an API server."""

SHOWN = 3
"""Versions, and names per version, that a summary lists."""

_VERSION = re.compile(r"\b[vV]?1\.(\d{1,3})\.\d")


@dataclass(frozen=True, slots=True)
class Machine:
    """The versions and capabilities that a machine publishes for other machines.

    `kubernetes` is the Kubernetes version. It is empty if Kubernetes has never been ready on the machine.
    `expected_kubernetes` is as in `Upgrader.expected_version`. For `is_from_os_image`, see `Upgrader` too.
    """

    name: str
    agent: str
    kubernetes: str
    holds_backups: bool = True
    accepts: tuple[str, ...] = ()
    certificates: Expiry | None = None
    arch: str = ""
    install: str = ""
    build: str = ""
    engine: str = ""
    minor_upgrade_problem: str = ""
    expected_kubernetes: str = ""
    is_from_os_image: bool = False
    has_copied_images: bool | None = None  # None until the engine has told
    has_etcd: bool | None = None  # nor this
    mirror: str = ""  # a `MirrorScope`
    needs_reboot: bool = False
    plugins: tuple[str, ...] = ()
    omitted_plugins: tuple[str, ...] = ()
    seeds: tuple[str, ...] = ()  # its p2p.peers
    plugin_versions: Mapping[str, str] = field(default_factory=dict, hash=False)
    etcd: Mapping[str, str] = field(default_factory=dict, hash=False)  # see `Upgrader.observed_etcd_versions`
    details: Mapping[str, str | int] = field(default_factory=dict, hash=False)


def summarize(machines: Collection[Machine]) -> str:
    """Summarize the versions in a cluster in one line.

    Example: "Kairos 0.8.0; Kubernetes v1.33.4 (5 machines), v1.32.1 (node-3)".
    """
    agents = _versions([(each.agent, each.name) for each in machines])
    engines = _versions([(each.kubernetes, each.name) for each in machines if each.kubernetes])
    return f"Kairos {agents}; Kubernetes {engines}" if engines else f"Kairos {agents}"


def summarize_reboots(machines: Collection[Machine]) -> str:
    """Return a line that names the machines whose updates ask for a reboot, or ""."""
    names = [each.name for each in machines if each.needs_reboot]
    return f"needed on {_names(names)} after updates. Run: kairos restart --reboot --needed" if names else ""


def _versions(pairs: list[tuple[str, str]]) -> str:
    users = defaultdict(list)
    for version, name in pairs:
        users[version].append(name)
    if len(users) == 1:
        return pairs[0][0]
    ranked = sorted(users, key=lambda version: (-len(users[version]), version))
    more = [f"and {len(ranked) - SHOWN} more"] if len(ranked) > SHOWN else []
    return ", ".join([*(f"{version} ({_names(users[version])})" for version in ranked[:SHOWN]), *more])


def _names(names: Collection[str]) -> str:
    return ", ".join(sorted(names)) if len(names) <= SHOWN else f"{len(names)} machines"


def _minors(machines: Mapping[PeerId, Machine]) -> dict[PeerId, int]:
    return {peer: int(found[1]) for peer, each in machines.items() if (found := _VERSION.search(each.kubernetes))}


def examine_age(machines: Mapping[PeerId, Machine], masters: Collection[PeerId]) -> Iterator[Finding]:
    """Yield one finding if a master's Kubernetes is older than Kairos supports. Workers may be older than that."""
    oldest = min((minor for peer, minor in _minors(machines).items() if peer in masters), default=OLDEST_MINOR)
    if oldest < OLDEST_MINOR:
        yield Finding(
            "versions",
            Severity.NOTE,
            f"the cluster runs Kubernetes 1.{oldest}, and Kairos supports 1.{OLDEST_MINOR} and later. Some features "
            "do not work, such as the protection of the nodes' ports",
            Remedy("upgrade one minor version at a time: ", Command("kairos upgrade kubernetes --help")),
            code="kubernetes-too-old",
        )


def examine_skew(machines: Mapping[PeerId, Machine], masters: Collection[PeerId]) -> Iterator[Finding]:
    """Yield a finding for each violation of Kubernetes' version skew policy. Unknown versions are ignored."""
    minors = _minors(machines)
    servers = [minor for peer, minor in minors.items() if peer in masters]
    if not servers:
        return
    oldest = min(servers)
    newest = max(servers)
    workers = {peer: minor for peer, minor in minors.items() if peer not in masters}

    def finding(peers: list[PeerId], problem: str, remedy: str, *, code: str) -> Finding:
        names = _names([machines[peer].name for peer in peers])
        message = f"unsupported version skew: Kubernetes on {names} {problem}"
        kind = FindingKind(code, cause=Cause.ANY_PROBLEM)  # such as a halted rollout, whose remedy ends the skew
        return Finding("versions", Severity.WRONG, message, remedy, kind=kind)

    if behind := [peer for peer in masters if minors.get(peer, newest) < newest - 1]:
        problem = f"is more than one minor version older than on another master (1.{newest})"
        yield finding(
            behind, problem, "upgrade the older masters, one minor version at a time", code="master-version-behind"
        )
    if ahead := [peer for peer, minor in workers.items() if minor > oldest]:
        problem = f"is newer than on a master (1.{oldest})"
        yield finding(
            ahead,
            problem,
            f"upgrade the masters first, or install 1.{oldest} on the workers",
            code="worker-version-ahead",
        )
    if old := [peer for peer, minor in workers.items() if newest - minor > MAX_KUBELET_LAG]:
        yield finding(
            old,
            f"is too old for a master (1.{newest})",
            f"upgrade these workers to 1.{oldest}",
            code="worker-version-behind",
        )
