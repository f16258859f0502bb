"""Builds the machine table of `kairos status` from the cluster's state, the membership table and the event history."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from kairos_app.control.interface import MachineStatus
from kairos_app.health.peer_paths import PeerPath
from kairos_app.health.summary import MachineState, machine_states
from kairos_core.agent.agent import Node
from kairos_core.cluster.addresses import leases
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import NodeEntry, Report
from kairos_core.health.connectivity import Connectivity
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId, Role
from kairos_core.runtime.connectivity import read_reaches


class MachineTable:
    """A snapshot of all machines in the network, from which their status is built."""

    def __init__(
        self,
        node: Node,
        situation: Situation,
        paths: Mapping[PeerId, PeerPath],
        details: Sequence[Mapping[PeerId, Mapping[str, str | int]]] = (),
    ) -> None:
        driver = node.driver
        self._paths = paths
        self._details = details
        self._reconciler = node.reconciler
        self._view = situation.view
        self._expired = situation.expired
        self._decision = situation.decision
        self._masters = situation.masters
        self._names = driver.replica.names
        self._members = driver.gossip.membership.members
        self._leases = node.leases.node_addresses()
        self._states = machine_states(situation)
        self._reaches = read_reaches(driver, situation.view)

    def rows(self) -> tuple[MachineStatus, ...]:
        """Return all machines, sorted by name."""
        return tuple(sorted(map(self.row, self._states), key=lambda machine: (machine.name, machine.peer)))

    def row(self, peer: PeerId) -> MachineStatus:
        """Return the status of one machine, even if it has no `peers` entry in the ledger yet."""
        view = self._view
        path = self._paths.get(peer, PeerPath())
        last = view.away.get(peer) or view.lost_masters.get(peer) or NodeEntry(peer)
        node = view.nodes.get(peer) or replace(last, name=self._expired.get(peer, ""))
        member = self._members.get(peer)
        vote = view.registers.get(peer)
        report = self._reconciler.report if peer == view.me else view.reports.get(peer, Report())
        address = report.address or leases.held_by(peer, self._leases)
        return MachineStatus(
            peer=peer,
            name=node.name,
            kind=node.kind,
            role=self._role(node, report),
            address=str(address) if address else None,
            underlay=str(member.address) if member and member.address else None,
            alive=peer in view.alive,
            engine=report.engine,
            lacks_pod_network=report.lacks_pod_network,
            message=self._names.insert(report.message),
            os=node.os,
            arch=node.arch,
            version=node.version,
            path=path.kind,
            relayed_by=path.relay,
            path_reason=path.reason,
            state=self._states.get(peer, MachineState.WAITING),
            silent_since=None if peer in view.alive else self._reconciler.history.silent_since.get(peer),
            has_voted=vote is not None and vote.value is not None,
            reach=self._reaches.get(peer, Connectivity()),
            details={name: value for each in self._details for name, value in each.get(peer, {}).items()},
        )

    def _role(self, node: NodeEntry, report: Report) -> Role | None:
        if report.role in set(Role) and not self._was_master_of_another_cluster(node.peer, Role(report.role)):
            return Role(report.role)
        if self._decision is not None and node.kind == "node" and node.peer not in self._view.lost_masters:
            return roles.role_of(self._view, self._decision, node.peer)
        return None

    def _was_master_of_another_cluster(self, peer: PeerId, role: Role) -> bool:
        """The last report of an offline machine can be older than the cluster, as after `cluster new-generation`."""
        return role.is_master and self._states.get(peer) is MachineState.SILENT and peer not in self._masters
