"""The cluster state that the restore, move and grow commands read, and how they choose target machines. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from kairos_core import ControlError, PeerId, Role
from kairos_core.cluster.machine_lookup import MachineNames, find_machine
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.restore_requests import Progress


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A cluster node, with its status and its published restore progress. `peer` is its peer id.

    `engine` is the state of the engine `engine_name`. `has_pods` is False until Kubernetes was first ready there.
    """

    peer: str
    name: str
    role: str = ""
    site: str = ""
    alive: bool = True
    engine: str = ""
    message: str = ""
    engine_name: str = ""
    has_pods: bool = False
    progress: Progress = field(default_factory=Progress)
    address: str | None = None

    @property
    def is_ready(self) -> bool:
        return self.engine == "ready"

    def names(self) -> MachineNames:
        """Describe the machine for `find_machine`."""
        return MachineNames(peer=self.peer, name=self.name, address=self.address, preference=self.alive)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """The current state of the cluster. `master_peers` also includes masters that are no longer listed as machines."""

    id: str
    generation: int
    master_peers: Collection[str]
    machines: Sequence[Machine]
    is_paused: bool = False
    has_external_datastore: bool = False

    @property
    def masters(self) -> list[Machine]:
        return [machine for machine in self.machines if machine.peer in self.master_peers]

    @property
    def ready_masters(self) -> list[Machine]:
        """The online masters whose API server is ready in the current cluster generation."""
        return [m for m in self.masters if m.alive and m.progress.is_ready and m.progress.generation == self.generation]

    @property
    def masters_with_wrong_data(self) -> list[Machine]:
        """The masters whose API server lacks the data that was restored or converted for this generation."""
        return [m for m in self.masters if m.progress.mismatch and m.progress.generation == self.generation]

    @property
    def survivors(self) -> list[Machine]:
        """The online masters that still have the cluster's data. Empty if a restore should use a backup instead.

        That is so for etcd, which may only have lost its quorum, and for a master that a command has paused.
        """
        usable = [m for m in self.masters if m.alive and m.progress.has_data]
        return [machine for machine in usable if self.is_paused or machine.role != "master"]

    def find(self, name: str) -> Machine:
        """Return the machine with this name, id or address. An online one is preferred. Raises ControlError."""
        return find_machine(name, self.machines, Machine.names)


def ranked_workers(cluster: Cluster, spares: Collection[str]) -> list[Machine]:
    """Rank the online machines that could become masters: spares first, then those at a master's site."""
    sites = {master.site for master in cluster.masters}
    workers = [m for m in cluster.machines if m.alive and m.peer not in cluster.master_peers and m.role != "none"]
    return sorted(workers, key=lambda m: (m.peer not in spares, m.site not in sites, m.role != "worker", m.name))


def choose_target(cluster: Cluster, spares: Collection[str], known: Collection[str] | None = None) -> Machine:
    """Return the machine to restore a backup on. Raises ControlError.

    An online master comes first, because kubeconfigs name it. Then come spares, and then machines without pods. The
    machine gets the cluster's keys, so it must be a spare or be `known`: a master has seen it before it was lost.
    """
    online = [master for master in cluster.masters if master.alive and master.role]
    workers = sorted(ranked_workers(cluster, spares), key=lambda each: (each.peer not in spares, each.has_pods))
    for machine in (*online, *(each for each in workers if known is None or each.peer in known or each.peer in spares)):
        return machine
    if workers:
        name = safe_name(workers[0].name, PeerId.parse(workers[0].peer))
        raise ControlError(
            "no online machine is known to have joined before the master was lost, and the new master gets the "
            f"cluster's keys. If {name} ({workers[0].peer[-8:]}) is yours, run the command again with: --to {name}"
        )
    raise ControlError("no node is online to restore the cluster on. Start one, then check: kairos status")


def returning_masters(cluster: Cluster, target: Machine) -> list[Machine]:
    """Choose the other masters that remain masters after a restore on `target`.

    They are online, and do not make the cluster larger than it was. An even number of etcd members survives no more
    failures than one fewer, so that one becomes a worker.
    """
    online = [each for each in cluster.masters if each.alive and each.role != "none"]
    others = sorted((each for each in online if each.peer != target.peer), key=lambda each: each.name)
    count = min(len(others), max(len(cluster.master_peers) - 1, 0))
    return others[: count if cluster.has_external_datastore else count - count % 2]


def lost_masters(masters: Collection[str], machines: Sequence[Machine], target: Machine) -> set[str]:
    """Return the offline machines that a restore on `target` replaces: the `masters`, and those with its name."""
    namesakes = {each.peer for each in machines if each.name == target.name}
    return {*masters, *namesakes} - {target.peer, *(each.peer for each in machines if each.alive)}


@dataclass(frozen=True, slots=True, kw_only=True)
class AbsentMasters:
    """The masters that miss a restore. The fields are those of `Recovery`."""

    lost: Collection[str] = ()
    offline: Collection[str] = ()


def absent_masters(cluster: Cluster, target: Machine) -> AbsentMasters:
    """Decide whose volumes a restore on `target` gives up. `cluster` is the state before it.

    While a master is online, a restore is no sign that the others are permanently gone. Then a master counts as lost
    only if the ledger has forgotten it, or if an online machine has its name.
    """
    absent = lost_masters(cluster.master_peers, cluster.machines, target)
    if not any(each.alive for each in cluster.masters):
        return AbsentMasters(lost=absent)
    names = {each.name for each in cluster.machines if each.alive}
    offline = {each.peer for each in cluster.masters if each.name not in names}
    return AbsentMasters(lost=absent - offline, offline=offline)


def forced_masters(requests: Mapping[str, Any]) -> list[str]:
    """Return the peer ids with a master role, given the requests of `kairos role set`. Skips malformed ones."""
    found = []
    for peer, request in sorted(requests.items()):
        with suppress(ValueError, TypeError, KeyError):
            if Role(request["role"]).is_master:
                found.append(str(PeerId.parse(peer)))
    return found


def restarted_pods(cluster: Cluster, target: Machine) -> list[str]:
    """Return the lines of a plan that say what happens to the pods of the machine that restores the data.

    kubeadm resets that machine, which removes its containers. k3s and k0s only restart their service.
    """
    if not target.has_pods:
        return []
    is_master = target.peer in cluster.master_peers
    if target.engine_name != "kubeadm":
        return [] if is_master else [f"- Kubernetes restarts on {target.name}, so the pods there may restart."]
    line = f"- All pods on {target.name} restart, because kubeadm resets that machine."
    if is_master:
        return [line]
    unused = [each.name for each in ranked_workers(cluster, ()) if not each.has_pods]
    return [f"{line} {unused[0]} runs no pods." if unused else line]


def choose_additional(cluster: Cluster, count: int, named: Sequence[str], spares: Collection[str]) -> list[Machine]:
    """Choose workers to promote until there are `count` masters. Those in `named` come first. Raises ControlError."""
    missing = count - len(cluster.master_peers)
    chosen: Mapping[str, Machine] = {machine.peer: machine for machine in map(cluster.find, named)}
    if masters := [machine.name for machine in chosen.values() if machine.peer in cluster.master_peers]:
        raise ControlError(f"{masters[0]} is a master already. Name only the workers to promote")
    if len(chosen) > missing:
        raise ControlError(f"a cluster of {count} masters needs only {missing} more, but {len(chosen)} nodes are named")
    others = [m for m in ranked_workers(cluster, spares) if m.role == "worker" and m.peer not in chosen]
    added = [*chosen.values(), *others][:missing]
    if len(added) < missing:
        raise ControlError(
            f"growing to {count} masters needs {missing} online workers, but found {len(added)}. Add machines"
        )
    return added
