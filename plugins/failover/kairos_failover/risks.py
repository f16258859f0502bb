"""Says what the loss of each machine would stop, and how to bring it back. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from kairos_core import Finding, Severity
from kairos_core.model import Command, Remedy
from kairos_sdk.findings import details_of
from kairos_sdk.kubernetes.purposes import Purpose
from kairos_sdk.text import clean

CHECK = "machine loss"

MAX_OVERVIEW = 12
"""Findings about the whole cluster. More would hide the other output of `kairos doctor`."""

MAX_OF_MACHINE = 50
"""Findings about one machine. Even with the longest names, they fit into one answer to a peer."""


class Backup(Enum):
    """Whether Kairos can restore a volume."""

    KEPT = auto()
    DOUBTFUL = auto()  # the plugin `volumes` reports a problem
    EXCLUDED = auto()
    UNSUPPORTED = auto()


@dataclass(slots=True, kw_only=True)
class Workload:
    """A workload, or a Pod without a controller. `machines` have its ready pods, and `pods` names some of those.

    It `is_pinned` if no other node may run its first pod. `delay` says why that pod would not be replaced early, and
    `obstacle` why Kairos does not spread the pods.
    """

    kind: str
    namespace: str
    name: str
    machines: set[str] = field(default_factory=set)
    pods: list[str] = field(default_factory=list)
    claims: set[str] = field(default_factory=set)
    replicas: int = 1
    purpose: Purpose | None = None
    is_pinned: bool = False
    delay: str = ""
    obstacle: str = ""
    devices: Sequence[str] = ()
    """The devices that its pod needs, if it is pinned only because of those."""

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"


class Volume(NamedTuple):
    """A claim whose data is on one machine."""

    claim: str
    machine: str
    backup: Backup


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """A Service that balances requests. `machines` have its ready pods."""

    key: str
    selector: Mapping[str, str]
    machines: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """A cluster, with the names of its machines. `masters` says for each master whether it is up.

    `open_machines` take pods that have no tolerations.
    """

    is_on: bool
    machines: frozenset[str]
    open_machines: frozenset[str]
    masters: Mapping[str, bool]
    has_external_datastore: bool = False
    workloads: Sequence[Workload] = ()
    volumes: Sequence[Volume] = ()
    services: Sequence[Service] = ()


class Risk(NamedTuple):
    """A finding, and the machines whose loss it describes. It `is_known` if the doctor has its own note about it."""

    machines: tuple[str, ...]
    finding: Finding
    is_known: bool = False


def risks_of(cluster: Cluster) -> list[Risk]:
    """Return all risks. Those that affect every application come first."""
    machines = tuple(cluster.machines)
    if len(machines) <= 1:
        message = "the cluster has one machine, so its loss stops everything"
        return [Risk(machines, Finding(CHECK, Severity.NOTE, message, code="one-machine"))]
    confined = sorted((each for each in cluster.workloads if len(each.machines) == 1), key=str)
    local = {each.claim for each in cluster.volumes}
    ordinary = [each for each in confined if not each.purpose and each.claims.isdisjoint(local)]
    return [
        *(() if cluster.is_on else [Risk(machines, _failover_off())]),
        *_of_masters(cluster),
        *(_of_shared_service(each, cluster) for each in confined if each.purpose),
        *_of_only_open_machine(cluster, ordinary),
        *_of_volumes(cluster.volumes, confined),
        *_of_services(cluster),
        *(risk for each in ordinary if (risk := _of_workload(each, cluster))),
    ]


def findings_of(risks: Sequence[Risk], machine: str = "") -> list[Finding]:
    """Return a limited number of findings about one machine, or about the whole cluster."""
    risks = [each for each in risks if not machine or machine in each.machines]
    if not risks:
        return [Finding(CHECK, Severity.OK, f"the cluster survives the loss of {machine or 'any one machine'}")]
    found = [each.finding for each in risks if machine or not each.is_known]
    limit = MAX_OF_MACHINE if machine else MAX_OVERVIEW
    if len(found) <= limit:
        return found
    message = f"{len(found) - limit} more volumes and workloads depend on {machine or 'one machine each'}"
    remedy = Remedy("to list those of one machine: ", Command("kairos doctor NODE"))
    if machine:
        remedy = Remedy("to list its volumes: ", Command("kairos volume list"))
    return [*found[:limit], Finding(CHECK, Severity.NOTE, message, remedy, code="more-loss-risks")]


def document_of(finding: Finding) -> dict[str, Any]:
    """Return a finding as `GET /api/v1/doctor` does."""
    texts = {"check": finding.check, "verdict": finding.verdict.value, "message": finding.message}
    return {**texts, "remedy": finding.remedy, **details_of(finding)}


def _risk(machine: str, effect: str, remedy: str, *, code: str, subject: str = "") -> Risk:
    message = f"if {machine} is lost, {effect}"
    return Risk((machine,), Finding(CHECK, Severity.NOTE, message, remedy, code=code, subject=subject or machine))


def _failover_off() -> Finding:
    message = "failover is off, so the pods of a lost machine are replaced only after about six minutes"
    remedy = Remedy(
        "save `p2p: {failover: {enable: true}}` as failover.yaml. Then run: ",
        Command("kairos apply failover.yaml"),
    )
    return Finding(CHECK, Severity.NOTE, message, remedy, code="failover-off")


def _of_masters(cluster: Cluster) -> Iterator[Risk]:
    up = sorted(name for name, is_up in cluster.masters.items() if is_up)
    needed = 1 if cluster.has_external_datastore else len(cluster.masters) // 2 + 1
    if not up or len(up) > needed:
        return
    remedy = Remedy(
        "after the loss, restart it. A restore can lose recent changes, so only if it does not return: ",
        Command("kairos restore"),
    )
    if cluster.has_external_datastore and len(cluster.masters) > 1:
        remedy = Remedy("keep a second master online. See: ", Command("kairos status"))
    if len(cluster.masters) == 1:
        enough = 2 if cluster.has_external_datastore else 3
        if len(cluster.machines) >= enough:
            grow = Command(f"kairos cluster grow --masters {enough}")
            remedy = Remedy(remedy, ". To survive the loss, run now: ", grow)
        effect = "the Kubernetes API stops and no pod is replaced, because it is the only master"
        yield _risk(up[0], effect, remedy, code="loss-of-only-master")
        return
    count = f"{len(up)} of {len(cluster.masters)} masters are up"
    message = f"if {' or '.join(up)} is lost, the Kubernetes API stops: {count}, and it needs {needed}"
    finding = Finding(CHECK, Severity.NOTE, message, remedy, code="loss-of-quorum")
    has_two_etcd_members = len(cluster.masters) == 2 and not cluster.has_external_datastore
    yield Risk(tuple(up), finding, is_known=has_two_etcd_members)


def _of_services(cluster: Cluster) -> Iterator[Risk]:
    if len(cluster.masters) != 1:
        return
    [master] = cluster.masters
    for it in sorted(cluster.services, key=lambda each: each.key):
        if master in it.machines and len(it.machines) > 1:
            effect = (
                f"some requests to the Service {it.key} fail, although it has pods on other machines: "
                f"without a master, nothing removes the pods on {master} from it"
            )
            remedy = "keep its pods on the workers with a node affinity, or run three masters"
            yield _risk(master, effect, remedy, code="loss-breaks-service", subject=it.key)


def _of_shared_service(it: Workload, cluster: Cluster) -> Risk:
    [machine] = it.machines
    title = it.purpose.value if it.purpose else ""
    effect = f"{title} stops until the {it} has a new pod"
    if it.obstacle:
        effect += f". Kairos does not spread its pods: {it.obstacle}"
    remedy = _advice_for_spreading(it, is_on=cluster.is_on)
    if len(cluster.masters) == 1 and cluster.open_machines - cluster.masters.keys() == {machine}:
        # A second pod would run on the master, and make the master's loss worse.
        remedy = Remedy("let a second worker take pods, or add a machine. See: ", Command("kubectl get nodes"))
    if it.purpose is Purpose.DNS:
        return _risk(machine, effect, remedy, code="loss-stops-dns", subject=str(it))
    return _risk(machine, effect, remedy, code="loss-stops-ingress", subject=str(it))


def _advice_for_spreading(it: Workload, *, is_on: bool) -> str:
    kubectl = f"kubectl -n {it.namespace}"
    if it.is_pinned or it.kind == "DaemonSet":
        return Remedy("let a second node run its pods. See: ", Command("kubectl get nodes"))
    if it.claims:
        return ""  # the finding about its volume has the advice
    if len(it.pods) > 1:
        return Remedy("to move one of its pods: ", Command(f"{kubectl} delete pod {it.pods[-1]}"))
    if it.replicas > 1:
        return Remedy("its other pods are not ready. See: ", Command(f"{kubectl} get pods -o wide"))
    if it.purpose is Purpose.DNS:
        return Remedy("to add a pod: ", Command(f"{kubectl} scale {it.kind.lower()} {it.name} --replicas=2"))
    # After `kubectl scale`, the next upgrade with Helm 4 would fail.
    advice = "set two replicas in its Helm values, unless it gets certificates itself with ACME"
    return advice if is_on else f"turn failover on if it is the Traefik of k3s. Otherwise, {advice}"


def _of_only_open_machine(cluster: Cluster, workloads: Sequence[Workload]) -> Iterator[Risk]:
    if len(cluster.open_machines) != 1:
        return
    [machine] = cluster.open_machines
    if any(each.is_pinned and machine in each.machines for each in workloads):
        effect = "its pods stop, because all other nodes are cordoned, tainted or not Ready"
        remedy = Remedy("let a second node take pods, or add a machine. See: ", Command("kubectl get nodes"))
        yield _risk(machine, effect, remedy, code="loss-of-only-node")


def _of_volumes(volumes: Sequence[Volume], confined: Sequence[Workload]) -> Iterator[Risk]:
    users = {claim: each for each in confined for claim in each.claims}
    for volume in sorted(volumes, key=lambda each: each.claim):
        effect = f"the volume {volume.claim} is unavailable"
        if user := users.get(volume.claim):
            effect += f", and the {user} stops"
        yield _risk(volume.machine, effect, _advice_for_volume(volume), code="loss-of-volume", subject=volume.claim)


def _advice_for_volume(volume: Volume) -> str:
    restore = Command(f"kairos volume restore {volume.claim}")
    match volume.backup:
        case Backup.KEPT:
            return Remedy(
                "after the loss, restart the machine. If it is lost, go back to a backup, without later writes: ",
                restore,
            )
        case Backup.DOUBTFUL:
            return Remedy(
                "check now that it has a backup: ", Command("kairos volume list"), ". After the loss: ", restore
            )
        case Backup.EXCLUDED:
            return Remedy("it is excluded from backups. To start it empty after the loss: ", restore)
    return "Kairos does not back up this volume. Use the backup tools of its storage"


def _of_pinned_workload(it: Workload, machine: str) -> Risk:
    if it.devices:
        effect = f"the {it} stops, because no other node that may run it has {clean(' and '.join(it.devices), 200)}"
        remedy = Remedy("give a second node the same hardware. See: ", Command("kubectl describe nodes"))
    else:
        effect = f"the {it} stops, because no other node may run it"
        edit = Command(f"kubectl -n {it.namespace} edit {it.kind.lower()} {it.name}")
        remedy = Remedy("change its nodeName, nodeSelector or affinity: ", edit)
    return _risk(machine, effect, remedy, code="loss-of-pinned-workload", subject=str(it))


def _of_workload(it: Workload, cluster: Cluster) -> Risk | None:
    [machine] = it.machines
    kubectl = f"kubectl -n {it.namespace}"
    if it.kind == "Pod":
        effect = f"the {it} is gone, because it has no controller"
        return _risk(machine, effect, "run it in a Deployment", code="loss-of-bare-pod", subject=str(it))
    if it.kind == "DaemonSet" or (it.is_pinned and cluster.open_machines == {machine}):
        return None
    if it.is_pinned:
        return _of_pinned_workload(it, machine)
    force = Command(f"{kubectl} delete pod --force {' '.join(it.pods)}")
    remedy = Remedy("after the loss, once you are sure that the machine is off: ", force)
    if it.kind == "StatefulSet":
        effect = f"the {it} stops, because Kubernetes does not replace its pods"
        return _risk(machine, effect, remedy, code="loss-of-statefulset", subject=str(it))
    if it.delay and cluster.is_on:
        effect = f"the {it} stops for six minutes or more. Its pod is not replaced early, because {it.delay}"
        return _risk(machine, effect, remedy, code="loss-delays-workload", subject=str(it))
    return None
