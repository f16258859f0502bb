"""Which machines answer, are masters or were removed, as this machine sees it. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from kairos_core.cluster import datastore
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations import first_start
from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import Report, View
from kairos_core.model import Command, EngineState, PeerId, Remedy, Role

FEW_SILENT = 3
"""With more unresponsive machines than this, the advice is to check shared infrastructure."""

_MASTER_ROLES = frozenset(role for role in Role if role.is_master)


@dataclass(frozen=True, slots=True)
class Situation:
    """The machines of the network, as seen from this machine."""

    view: View
    decision: Decision | None = None
    arriving: frozenset[PeerId] = frozenset()  # nodes in the ledger that have not had time to answer yet
    is_linked: bool = True  # a cable or Wi-Fi is connected
    deleted: frozenset[PeerId] = frozenset()  # from Kubernetes, according to the masters
    # The names of the machines that the cluster expects, although their ledger entries have expired.
    expired: Mapping[PeerId, str] = field(default_factory=dict)

    def name_of(self, peer: PeerId) -> str:
        """Return a machine's name, or its short peer id if the name is not a valid host name."""
        node = self.view.known.get(peer)
        return safe_name(self.expired.get(peer) or (node.name if node else ""), peer)

    def unique_name_of(self, peer: PeerId) -> str:
        """Return a machine's name for a command, or its short peer id if another machine has that name too."""
        name = self.name_of(peer)
        names = list(map(self.name_of, self.view.known.keys() | self.expired.keys()))
        return name if names.count(name) == 1 else peer.short

    def names_of(self, peers: Collection[PeerId]) -> str:
        """Return the sorted names of machines as a phrase. A long list is shortened to its first names and a count."""
        bearers = Counter(map(self.name_of, self.nodes))
        named = ((self.name_of(peer), peer) for peer in peers)
        names = sorted(f"{name} ({peer.short})" if bearers[name] > 1 else name for name, peer in named)
        shown = names if len(names) <= FEW_SILENT + 1 else [*names[:FEW_SILENT], f"{len(names) - FEW_SILENT} more"]
        return " and ".join(filter(None, (", ".join(shown[:-1]), shown[-1])))

    def doctor_advice(self, peer: PeerId) -> str:
        """Return how to see all findings of another machine. Asking it from here needs the operator key."""
        if self.view.mandate is None:
            return Remedy(f"on {self.name_of(peer)}: ", Command("kairos doctor"))
        return Command(f"kairos doctor {self.unique_name_of(peer)}")

    def is_silent(self, peer: PeerId) -> bool:
        """Return True if a machine has had enough time to answer, but does not answer."""
        return peer not in self.view.alive and peer not in self.arriving

    def replacement_command(self, dead: PeerId) -> str:
        """Return the command that replaces an offline machine with its online namesake; "" if that is not possible.

        Any member can take a name. So the command has peer ids, and the advice must ask the user to check them.
        """
        successor = self._successor_of(dead)
        return Command(f"kairos node replace {dead.short} --with {successor.short}") if successor else ""

    def _successor_of(self, dead: PeerId) -> PeerId | None:
        view = self.view
        name = self.name_of(dead)
        namesakes = {peer for peer, node in view.nodes.items() if node.name == name and node.kind == "node"}
        heirs = (namesakes & view.alive) - {each.successor for each in view.replacements.values()}
        if dead in view.nodes and not view.nodes[dead].serves:  # a machine without a suffix was there first
            heirs = {peer for peer in heirs if view.nodes[peer].node != name.lower()}
        needed = len(self.masters) // 2 + 1 if dead in self.masters and not self.has_external_datastore else 1
        if len(heirs) != 1 or self.decision is None or len(self.serving) < needed:
            return None
        return heirs.pop()

    def replacement_advice(self, dead: PeerId) -> str:
        """Return `replacement_command` after a condition that the user must check; "" if there is no command."""
        if (successor := self._successor_of(dead)) is None:
            return ""
        check = f"if you reinstalled it, and its peer id (kairos uuid) ends in {successor.short}"
        stake = " (it gets the cluster's keys)" if dead in self.masters else ""
        return Remedy(f"{check}{stake}: ", self.replacement_command(dead))

    def is_in_maintenance(self, peers: Collection[PeerId]) -> bool:
        """Return True if there are such machines, and all have announced a restart, as they do in a rollout."""
        return bool(peers) and all(peer in self.view.nodes and self.view.nodes[peer].maintenance for peer in peers)

    @property
    def nodes(self) -> frozenset[PeerId]:
        """The machines of the network, excluding removed ones and the temporary `kairos bridge` peers."""
        listed = frozenset(peer for peer, node in self.view.known.items() if node.kind == "node")
        return listed.union(self.expired) - self.removed

    @property
    def removed(self) -> frozenset[PeerId]:
        """The offline machines that the cluster no longer expects. Workers among them are listed for a day."""
        view = self.view
        decision = self.decision
        replaced = roles.assigned(view, decision).replaced if decision else frozenset()
        # A replaced master may have returned as a worker since.
        gone = {peer for peer in replaced if view.reports.get(peer, Report()).role != Role.WORKER}
        gone |= view.lost_masters.keys()
        # After a restore on a namesake, the new master has the lost one's Node.
        taken = {view.nodes[peer].node for peer in self.masters & view.alive & view.nodes.keys()} - {""}
        gone |= {peer for peer, node in view.nodes.items() if node.serves and node.node in taken} - self.masters
        return ((self.deleted - self.masters if self.deleted else self.deleted) | gone) - view.alive

    @property
    def masters(self) -> frozenset[PeerId]:
        """The elected masters. Without an election, the machines that are configured as masters."""
        if self.decision is not None:
            return frozenset(roles.masters(self.view, self.decision))
        reports = self.view.reports
        return frozenset(peer for peer in self.view.nodes if peer in reports and reports[peer].role in _MASTER_ROLES)

    @property
    def serving(self) -> frozenset[PeerId]:
        """The masters that answer and report a ready API server."""
        reports = self.view.reports
        alive = self.masters & self.view.alive
        return frozenset(peer for peer in alive if reports.get(peer, Report()).engine == EngineState.READY)

    @property
    def has_external_datastore(self) -> bool:
        """True if the cluster's data is in an external database. Its masters then need no quorum."""
        return datastore.is_external(self.view, self.decision)

    @property
    def lacks_master(self) -> bool:
        """True if no master has a ready API server. False if no master is known, as in a cluster outside Kairos."""
        return bool(self.decision or self.masters) and not self.serving

    @property
    def was_never_ready(self) -> bool:
        """True if a cluster was elected, but is known to have never had a ready master."""
        return first_start.was_never_ready(self.view, self.decision)

    @property
    def silent(self) -> frozenset[PeerId]:
        return frozenset(filter(self.is_silent, self.nodes))

    @property
    def is_cut_off(self) -> bool:
        """True if this machine has probably lost its connection, rather than all other machines being down.

        With only one other machine that cannot be determined, unless this machine's link is down.
        """
        me = {self.view.me}
        others = self.nodes - {self.view.me}
        heard = (self.view.alive | self.arriving) - me
        return bool(others) and not heard and (len(others) > 1 or not self.is_linked)
