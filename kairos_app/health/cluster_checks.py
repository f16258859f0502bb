"""The checks of `kairos doctor` on the network and the cluster. Each is a small function of `ClusterFacts`.

A check returns a finding of severity `ok`, `note` (works, with weaker guarantees than possible) or `wrong`. The last
two include a command or a step that fixes the problem.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from kairos_app.health.summary import REVOCATION
from kairos_core.cluster import master_replacement, node_removal, roles
from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.election import JOIN_ONLY, guarantee, is_stranded, largest_needed_to_start
from kairos_core.cluster.fencing import CONFIRM, is_disputed
from kairos_core.cluster.paxos import read_quorum
from kairos_core.cluster.view import View
from kairos_core.health.situation import Situation
from kairos_core.model import EngineState, Finding, PeerId, Role, Severity

RESTORE = "kairos restore"


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The state of the network and the cluster that the checks read."""

    view: View
    spec: Spec
    actions: Actions
    clock: str | None = None  # what is wrong with this machine's clock
    plugins: Sequence[Mapping[str, str]] = ()
    warnings: Sequence[str] = ()  # about features that do not work
    advice: Sequence[str] = ()  # about the configuration and missing plugins
    arriving: frozenset[PeerId] = frozenset()
    is_linked: bool = True
    deleted: frozenset[PeerId] = field(default=frozenset(), kw_only=True)  # from Kubernetes
    agreeing_clocks: int = field(default=0, kw_only=True)  # of other machines that are online

    @property
    def situation(self) -> Situation:
        """The facts that the status summary needs, such as which machines are responding."""
        return Situation(self.view, self.actions.decision, self.arriving, self.is_linked, deleted=self.deleted)

    def name_of(self, peer: PeerId) -> str:
        return self.situation.name_of(peer)


def examine(facts: ClusterFacts) -> tuple[Finding, ...]:
    """Run all cluster checks, and return their findings in the order in which they are shown.

    A disconnected machine reports nothing about other machines: see `health.summary`.
    """
    checks = [check for check in CHECKS if check not in OF_OTHERS or not facts.situation.is_cut_off]
    findings = (check(facts) for check in checks)
    return tuple(finding for finding in findings if finding is not None)


def _revocations(it: ClusterFacts) -> Finding | None:
    """Report revoked nodes that a master has failed to remove from the cluster."""
    failed = list(node_removal.failed_removals(it.view, it.actions.decision)) if it.actions.decision else []
    if not failed:
        return None
    message = "; ".join(f"the revoked node {name} is not removed yet: {reason}" for name, reason in failed[:3])
    remedy = "fix the cause; a master keeps trying. Until then that machine may still read its pods' Secrets"
    return Finding(REVOCATION, Severity.WRONG, message, remedy)


def _removals(it: ClusterFacts) -> Finding | None:
    """Report removed offline machines whose Kubernetes node a master has failed to delete."""
    failed = list(node_removal.failed_offline_removals(it.view, it.actions.decision)) if it.actions.decision else []
    if not failed:
        return None
    message = "; ".join(f"the removed machine {name} is still in Kubernetes: {reason}" for name, reason in failed[:3])
    return Finding("removal", Severity.WRONG, message, "fix the cause; a master keeps trying")


def _guarantee(it: ClusterFacts) -> Finding | None:
    if not it.spec.automatic:
        return None
    rules = it.spec.rules
    count = len(it.view.voters())
    is_decided = it.actions.decision is not None
    expected = f", {rules.expected} nodes are expected" if rules.expected and not is_decided else ""
    message = f"{guarantee(it.view, rules, is_decided=is_decided)} (generation {it.view.generation}{expected})"
    if is_decided or count <= 2 * rules.quorum - 1:  # a new token would create a different network
        return Finding("guarantee", Severity.OK, message)
    return Finding("guarantee", Severity.NOTE, message, f"kairos generate-token --nodes {count}")


def _quorum(it: ClusterFacts) -> Finding | None:
    """Before the election, check that enough voters are online."""
    if it.actions.decision is not None or not it.spec.automatic:
        return None
    if largest_needed_to_start(it.view, it.spec.rules) == JOIN_ONLY:
        message = f"this machine only joins (p2p.minimum_nodes is {JOIN_ONLY}), and has not found the cluster yet"
        return Finding("quorum", Severity.NOTE, message, "on a machine of the cluster: kairos doctor")
    known = it.view.voters()
    here = len(known & it.view.alive)
    needed = read_quorum(it.spec.rules.quorum, len(known))
    if here == len(known) < (least := max(needed, largest_needed_to_start(it.view, it.spec.rules))):
        required = "1 machine is" if least == 1 else f"{least} machines are"
        online = "1 is" if here == 1 else f"{here or 'none'} are"
        message = f"{required} needed to elect the first master, and {online} online"
        return Finding("quorum", Severity.NOTE, message, "on the other machines, with this token: kairos start")
    message = f"no master is elected yet; {here} of the {len(known)} voting nodes are online, {needed} are needed"
    if here >= needed:
        return Finding("quorum", Severity.NOTE, message, "kairos status --watch")
    return Finding("quorum", Severity.WRONG, message, "start the nodes that are off: kairos start")


def _memory(it: ClusterFacts) -> Finding | None:
    if it.actions.local.durable.ballots.recovery is None:
        return None
    verdict = Severity.WRONG if it.actions.decision is None else Severity.NOTE
    message = "this machine lost its election state with its disk; it does not vote until it has recovered the state"
    if is_stranded(it.view, it.spec.rules):
        message += f"; {len(it.view.voters() - {it.view.me})} other voters are too few to recover it from"
        return Finding("memory", verdict, message, "add a machine, or: kairos cluster new-generation")
    return Finding("memory", verdict, message, "start the other voting nodes: kairos start")


def _one_cluster(it: ClusterFacts) -> Finding | None:
    """Check for a second cluster, either elected or configured manually."""
    rival = it.actions.fenced_by
    decision = it.actions.decision
    if rival is not None and decision is not None:
        message = f"two clusters were elected; {rival.cluster_id} stays and ours, {decision.cluster_id}, is fenced off"
        return Finding("one cluster", Severity.WRONG, message, f"kairos cluster adopt {rival.cluster_id}")
    if decision is not None and is_disputed(it.view, decision):
        names = it.situation.names_of([peer for peer, claim in it.view.claims.items() if claim != decision])
        message = f"a cluster other than {decision.cluster_id} is claimed by {names}; new machines join neither"
        return Finding("one cluster", Severity.WRONG, message, f"name a machine of the cluster to keep: {CONFIRM}")
    if decision is not None:
        others = {c.cluster_id for c in it.view.claims.values()} - {decision.cluster_id}
        if others:
            message = (
                f"ours, {decision.cluster_id}, stays; some nodes have another, fenced off: {', '.join(sorted(others))}"
            )
            remedy = f"on those nodes: kairos cluster adopt {decision.cluster_id}"
            return Finding("one cluster", Severity.WRONG, message, remedy)
        return Finding("one cluster", Severity.OK, f"all nodes are in cluster {decision.cluster_id}")
    by_hand = sorted(it.name_of(p) for p, r in it.view.reports.items() if r.role == Role.MASTER and p in it.view.nodes)
    if not it.spec.automatic and len(by_hand) > 1:
        message = f"{len(by_hand)} masters were set by hand, each with a cluster of its own: {', '.join(by_hand)}"
        return Finding("one cluster", Severity.WRONG, message, "set p2p.role: worker on all but one of these masters")
    return None


def _initialiser(it: ClusterFacts) -> Finding | None:
    """Check that the first master is alive and still has the disk that the cluster was created on."""
    decision = it.actions.decision
    view = it.view
    if decision is None:
        return None
    name = it.name_of(decision.init)
    node = view.nodes.get(decision.init)
    others = roles.masters(view, decision) & view.alive - {decision.init}
    verdict = Severity.NOTE if others else Severity.WRONG
    if decision.init in view.revoked:  # a restore would keep those keys
        message = f"{name} is revoked, and had the keys of the cluster"
        return Finding("first master", verdict, message, "kairos cluster new-generation")
    if decision.init in roles.assigned(view, decision).expelled:
        return Finding("first master", Severity.OK, f"another master has replaced the first master {name}")
    if node is not None and node.incarnation != decision.incarnation:
        message = f"the disk of {name}, which initialised the cluster, was replaced; it will not initialise another"
        return Finding("first master", verdict, message, f"on {name}: kairos status" if others else RESTORE)
    if it.situation.is_silent(decision.init):
        rest = f"; {len(others)} other masters are online" if others else ", and there is no other master"
        rest += f"; {why}" if (why := _obstacle(it)) else ""
        is_replaceable = bool(others) and master_replacement.has_majority(view, decision)
        remedy = f"restart {name}" + ("" if is_replaceable else f"; if it is permanently lost: {RESTORE}")
        if not view.alive - {view.me}:  # with no third machine, either of the two may be the disconnected one
            remedy = f"check this machine's cable, then {name}; if that machine is permanently lost: {RESTORE}"
        return Finding("first master", verdict, f"{name} does not answer{rest}", remedy)
    return Finding("first master", Severity.OK, f"{name} is online")


def _pause(it: ClusterFacts) -> Finding | None:
    if it.actions.decision is None or not it.actions.decision.is_paused:
        return None
    remedy = "if that command was interrupted, run it again, or: kairos cluster move-master --cancel"
    return Finding("pause", Severity.WRONG, "the Kubernetes API is paused for a master move or a restore", remedy)


def _further_masters(it: ClusterFacts) -> Finding | None:
    decision = it.actions.decision
    if decision is None or not decision.masters:
        return None
    listed = roles.ha_masters(it.view, decision)
    silent = sorted(it.name_of(peer) for peer in listed if it.situation.is_silent(peer))
    if silent and not master_replacement.has_majority(it.view, decision):
        message = f"{', '.join(silent)} does not answer; replacing a master needs a majority of ready masters"
        return Finding("further masters", Severity.WRONG, message, f"restart it; if it is permanently lost: {RESTORE}")
    if silent:
        delays = (master_replacement.delay(it.view, p, it.spec.patience) for p in listed if it.situation.is_silent(p))
        after = _obstacle(it) or f"it is replaced after {min(delays):.0f} s if another node is free"
        message = f"{', '.join(silent)} does not answer; {after}"
        return Finding("further masters", Severity.WRONG, message, "restart it")
    if len(listed) < decision.masters:
        message = f"{len(listed)} of {decision.masters} additional masters are assigned"
        return Finding("further masters", Severity.NOTE, message, "start more nodes: kairos start")
    return Finding("further masters", Severity.OK, f"all {len(listed)} additional masters are online")


def _spares(it: ClusterFacts) -> Finding | None:
    """Check that a spare node can replace a lost master, in a cluster where only approved nodes become masters."""
    mandate = it.view.mandate
    decision = it.actions.decision
    if mandate is None or decision is None or not decision.masters:
        return None
    others = it.view.members() - roles.masters(it.view, decision)
    if not others or any(map(mandate.may_lead, others)):
        return None
    return Finding("spares", Severity.NOTE, "no node is allowed to replace a lost master", "kairos role spare NODE")


def _obstacle(it: ClusterFacts) -> str:
    """Return why an unresponsive master could not be removed yet, or "" if no other master has tried."""
    decision = it.actions.decision
    view = it.view
    members = roles.masters(view, decision) if decision else frozenset()
    failures = (
        farewell.message
        for (_, peer, author), farewell in sorted(view.farewells.items(), key=lambda item: item[0])
        if peer in members - view.alive and author in members and not farewell.is_done and farewell.message
    )
    return next((f"it cannot be replaced yet: {failure}" for failure in failures), "")


def _engines(it: ClusterFacts) -> Finding | None:
    """Check that Kubernetes has not failed on other live nodes."""
    alive = (it.view.alive & it.situation.nodes & it.view.reports.keys()) - {it.view.me}
    failed = sorted(peer for peer in alive if it.view.reports[peer].engine == EngineState.FAILED)
    if not failed:
        return None
    message = "; ".join(f"{it.name_of(peer)}: {it.view.reports[peer].message}" for peer in failed[:3])
    more = f"; and {len(failed) - 3} more" if len(failed) > 3 else ""
    return Finding("other nodes", Severity.WRONG, f"{message}{more}", f"on {it.name_of(failed[0])}: kairos doctor")


def _held(it: ClusterFacts) -> Finding | None:
    """Check whether this machine's disk holds the control plane of an abandoned cluster."""
    served = it.actions.local.durable.served
    decision = it.actions.decision
    if decision is None or it.actions.phase != "waiting" or not served:
        return None
    remedy = f"kairos cluster adopt {decision.cluster_id}"
    if served == decision.cluster_id and remedy not in it.actions.message:  # a current master waits for something else
        return None
    return Finding("this disk", Severity.WRONG, it.actions.message, remedy)


def _engine(it: ClusterFacts) -> Finding | None:
    if it.actions.phase == "stopped":
        return Finding("Kubernetes", Severity.NOTE, it.actions.message, "kairos engine start")
    if it.actions.phase != "failed":
        return None
    return Finding("Kubernetes", Severity.WRONG, it.actions.message, "kairos engine logs")


def _forced(it: ClusterFacts) -> Finding | None:
    """Report that p2p.role requests a master role, but this node is a worker because it was not elected."""
    wish = it.spec.wish
    decision = it.actions.decision
    if decision is None or wish is None or not wish.is_master or it.actions.role is not Role.WORKER:
        return None
    message = f"p2p.role is {wish}, but this machine was not elected as a master, so it is a worker"
    where = "with the operator key" if it.view.mandate else "on a master"
    return Finding("role", Severity.NOTE, message, f"{where}: kairos role set {it.name_of(it.view.me)} {Role.HA}")


def _clock(it: ClusterFacts) -> Finding | None:
    if it.clock:
        return Finding("clock", Severity.WRONG, it.clock, "timedatectl set-ntp true")
    if not it.agreeing_clocks:
        return None
    others = "1 other machine" if it.agreeing_clocks == 1 else f"{it.agreeing_clocks} other machines"
    return Finding("clock", Severity.OK, f"this machine's clock agrees with {others}")


def _plugins(it: ClusterFacts) -> Finding | None:
    broken = [f"{row.get('name', '')} ({row['reason']})" for row in it.plugins if row.get("state") == "failed"]
    if broken:
        return Finding(
            "plugins", Severity.WRONG, f"these plugins cannot be loaded: {'; '.join(broken)}", "kairos plugins list"
        )
    return Finding("plugins", Severity.OK, f"{len(it.plugins)} are installed")


def _warnings(it: ClusterFacts) -> Finding | None:
    if not it.warnings:
        return None
    return Finding("warnings", Severity.WRONG, "; ".join(it.warnings))  # each warning includes its fix


def _advice(it: ClusterFacts) -> Finding | None:
    return Finding("advice", Severity.NOTE, "; ".join(it.advice)) if it.advice else None


CHECKS: tuple[Callable[[ClusterFacts], Finding | None], ...] = (
    _revocations,
    _removals,
    _guarantee,
    _quorum,
    _memory,
    _one_cluster,
    _initialiser,
    _pause,
    _further_masters,
    _spares,
    _engines,
    _held,
    _engine,
    _forced,
    _clock,
    _plugins,
    _warnings,
    _advice,
)
"""All checks, the most fundamental first."""

OF_OTHERS = frozenset((_quorum, _initialiser, _further_masters, _engines))
"""Checks that depend on whether other machines answer."""
