"""The checks of `kairos doctor` on the network and the cluster: each is a small function of one examination.

A check returns a finding: `ok` (as it should be), `note` (works, and promises less than it could) or `wrong`. The last
two come with the command or the step that mends the fault.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from kairos_core.cluster import master_replacement, node_removal, roles
from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.election import guarantee, is_stranded
from kairos_core.cluster.fencing import CONFIRM, is_disputed
from kairos_core.cluster.paxos import read_quorum
from kairos_core.cluster.view import View
from kairos_core.health.summary import REVOCATION, Situation
from kairos_core.model import EngineState, Finding, PeerId, Role, Severity

LOST_MASTER = "docs/how-to/lost-master.md"


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The input of all checks."""

    view: View
    spec: Spec
    actions: Actions
    clock: str | None = None  # what is wrong with this machine's clock
    plugins: Sequence[Mapping[str, str]] = ()
    warnings: Sequence[str] = ()  # of what does not work
    advice: Sequence[str] = ()  # on the configuration, and on what is not installed
    arriving: frozenset[PeerId] = frozenset()
    is_linked: bool = True

    @property
    def situation(self) -> Situation:
        """The part of the examination that the verdict needs: which machines answer."""
        return Situation(self.view, self.actions.decision, self.arriving, self.is_linked)

    def name_of(self, peer: PeerId) -> str:
        return self.situation.name_of(peer)


def examine(examination: ClusterFacts) -> tuple[Finding, ...]:
    """Return the findings of all checks, in reading order.

    A machine that is cut off reports nothing about others: see `verdict`.
    """
    checks = [check for check in CHECKS if check not in OF_OTHERS or not examination.situation.is_cut_off]
    findings = (check(examination) for check in checks)
    return tuple(finding for finding in findings if finding is not None)


def _revocations(it: ClusterFacts) -> Finding | None:
    """Check that no master fails to remove a revoked node."""
    failed = list(node_removal.failed_removals(it.view, it.actions.decision)) if it.actions.decision else []
    if not failed:
        return None
    message = "; ".join(f"the revoked node {name} is not removed yet: {reason}" for name, reason in failed[:3])
    remedy = "fix the cause; a master keeps trying. Until then that machine may still read its pods' Secrets"
    return Finding(REVOCATION, Severity.WRONG, message, remedy)


def _guarantee(it: ClusterFacts) -> Finding | None:
    if not it.spec.automatic:
        return None
    rules, count, is_decided = it.spec.rules, len(it.view.voters()), it.actions.decision is not None
    expected = f", {rules.expected} nodes are expected" if rules.expected and not is_decided else ""
    message = f"{guarantee(it.view, rules, is_decided=is_decided)} (generation {it.view.generation}{expected})"
    if is_decided or count <= 2 * rules.quorum - 1:  # another token would be another network
        return Finding("guarantee", Severity.OK, message)
    return Finding("guarantee", Severity.NOTE, message, f"kairos generate-token --nodes {count}")


def _quorum(it: ClusterFacts) -> Finding | None:
    """Before the decision: are enough of those that vote here to decide?"""
    if it.actions.decision is not None or not it.spec.automatic:
        return None
    known = it.view.voters()
    here, needed = len(known & it.view.alive), read_quorum(it.spec.rules.quorum, len(known))
    if here == len(known) < needed:
        choose = "1 machine chooses" if needed == 1 else f"{needed} machines choose"
        message = f"{choose} the first master, and {here or 'none'} {'is' if here == 1 else 'are'} here"
        return Finding("quorum", Severity.NOTE, message, "on the other machines, with this token: kairos start")
    message = f"nothing is decided yet; {here} of the {len(known)} nodes that vote are here, {needed} are needed"
    if here >= needed:
        return Finding("quorum", Severity.NOTE, message, "kairos status --watch")
    return Finding("quorum", Severity.WRONG, message, "start the nodes that are off: kairos start")


def _memory(it: ClusterFacts) -> Finding | None:
    if it.actions.local.durable.ballots.recovery is None:
        return None
    verdict = Severity.WRONG if it.actions.decision is None else Severity.NOTE
    message = (
        "what this machine has promised in the election was lost with its disk; it does not vote until it recovers"
    )
    if is_stranded(it.view, it.spec.rules):
        message += f"; {len(it.view.voters() - {it.view.me})} others vote, too few to tell it"
        return Finding("memory", verdict, message, "add a machine, or: kairos cluster new-generation")
    return Finding("memory", verdict, message, "start the other nodes that vote: kairos start")


def _one_cluster(it: ClusterFacts) -> Finding | None:
    """Is there a second cluster, decided or started by hand?"""
    rival, decision = it.actions.fenced_by, it.actions.decision
    if rival is not None and decision is not None:
        message = f"two clusters were decided; {rival.cluster_id} stays and ours, {decision.cluster_id}, is fenced off"
        return Finding("one cluster", Severity.WRONG, message, f"kairos cluster adopt {rival.cluster_id}")
    if decision is not None and is_disputed(it.view, decision):
        names = it.situation.names_of([peer for peer, claim in it.view.claims.items() if claim != decision])
        message = f"another cluster than {decision.cluster_id} is claimed by {names}; new machines join neither"
        return Finding("one cluster", Severity.WRONG, message, f"name a machine of the right one: {CONFIRM}")
    if decision is not None:
        others = {c.cluster_id for c in it.view.claims.values()} - {decision.cluster_id}
        if others:
            message = (
                f"ours, {decision.cluster_id}, stays; some nodes have another, fenced off: {', '.join(sorted(others))}"
            )
            remedy = f"on those nodes: kairos cluster adopt {decision.cluster_id}"
            return Finding("one cluster", Severity.WRONG, message, remedy)
        return Finding("one cluster", Severity.OK, f"all nodes are of cluster {decision.cluster_id}")
    by_hand = sorted(it.name_of(p) for p, r in it.view.reports.items() if r.role == Role.MASTER and p in it.view.nodes)
    if not it.spec.automatic and len(by_hand) > 1:
        message = f"{len(by_hand)} masters were set by hand, each with a cluster of its own: {', '.join(by_hand)}"
        return Finding("one cluster", Severity.WRONG, message, "set p2p.role: worker on all but one of them")
    return None


def _initialiser(it: ClusterFacts) -> Finding | None:
    """Does the first master live, with the disk that made the cluster?"""
    decision, view = it.actions.decision, it.view
    if decision is None:
        return None
    name, node = it.name_of(decision.init), view.nodes.get(decision.init)
    others = roles.masters(view, decision) & view.alive - {decision.init}
    verdict = Severity.NOTE if others else Severity.WRONG
    give_up = "kairos cluster new-generation"
    if decision.init in view.revoked:
        return Finding("first master", verdict, f"{name} is revoked, and had the keys of the cluster", give_up)
    if decision.init in roles.assigned(view, decision).expelled:
        return Finding("first master", Severity.OK, f"another master has taken the place of {name}")
    if node is not None and node.incarnation != decision.incarnation:
        message = f"the disk of {name}, which initialised the cluster, was replaced; it will not initialise another"
        return Finding("first master", verdict, message, f"restore its disk, or: {give_up}")
    if it.situation.is_silent(decision.init):
        rest = f"; {len(others)} further masters are here" if others else ", and there is no other master"
        rest += f"; {why}" if (why := _obstacle(it)) else ""
        remedy = f"start {name} again" + ("" if others else f"; if it is lost for good: {give_up}")
        if not view.alive - {view.me}:  # nobody is there to say which of the two is cut off
            remedy = f"look at the cable of this machine, and at {name}; if that is lost for good: {LOST_MASTER}"
        return Finding("first master", verdict, f"{name} does not answer{rest}", remedy)
    return Finding("first master", Severity.OK, f"{name} is here")


def _further_masters(it: ClusterFacts) -> Finding | None:
    decision = it.actions.decision
    if decision is None or not decision.masters:
        return None
    listed = roles.ha_masters(it.view, decision)
    silent = sorted(it.name_of(peer) for peer in listed if it.situation.is_silent(peer))
    if silent and not master_replacement.has_majority(it.view, decision):
        message = f"{', '.join(silent)} does not answer; without most of the masters ready nobody can be replaced"
        return Finding("further masters", Severity.WRONG, message, f"start it again, or see {LOST_MASTER}")
    if silent:
        after = _obstacle(it) or f"replaced after {it.spec.patience:.0f} s if another node is free"
        message = f"{', '.join(silent)} does not answer; {after}"
        return Finding("further masters", Severity.WRONG, message, "start it again")
    if len(listed) < decision.masters:
        message = f"{len(listed)} of {decision.masters} further masters are assigned"
        return Finding("further masters", Severity.NOTE, message, "start more nodes: kairos start")
    return Finding("further masters", Severity.OK, f"all {len(listed)} are here")


def _spares(it: ClusterFacts) -> Finding | None:
    """Check that the operator has named a node to replace a lost master, where only such a node may."""
    mandate, decision = it.view.mandate, it.actions.decision
    if mandate is None or decision is None or not decision.masters:
        return None
    others = it.view.members() - roles.masters(it.view, decision)
    if not others or any(map(mandate.may_lead, others)):
        return None
    return Finding("spares", Severity.NOTE, "no node may take the place of a lost master", "kairos role spare NODE")


def _obstacle(it: ClusterFacts) -> str:
    """Return why another master could not expel a silent master yet; "" where none has tried."""
    decision, view = it.actions.decision, it.view
    members = roles.masters(view, decision) if decision else frozenset()
    failures = (
        farewell.message
        for (_, peer, author), farewell in sorted(view.farewells.items(), key=lambda item: item[0])
        if peer in members - view.alive and author in members and not farewell.is_done and farewell.message
    )
    return next((f"it cannot be replaced yet: {failure}" for failure in failures), "")


def _engines(it: ClusterFacts) -> Finding | None:
    """Does Kubernetes run on the other nodes that live?"""
    living = (it.view.alive & it.situation.nodes & it.view.reports.keys()) - {it.view.me}
    failed = sorted(peer for peer in living if it.view.reports[peer].engine == EngineState.FAILED)
    if not failed:
        return None
    message = "; ".join(f"{it.name_of(peer)}: {it.view.reports[peer].message}" for peer in failed[:3])
    more = f"; and {len(failed) - 3} more" if len(failed) > 3 else ""
    return Finding("other nodes", Severity.WRONG, f"{message}{more}", f"on {it.name_of(failed[0])}: kairos doctor")


def _held(it: ClusterFacts) -> Finding | None:
    """Does this disk hold a control plane that the network has moved on from?"""
    served, decision = it.actions.local.durable.served, it.actions.decision
    if decision is None or it.actions.phase != "waiting" or not served:
        return None
    return Finding("this disk", Severity.WRONG, it.actions.message, f"kairos cluster adopt {decision.cluster_id}")


def _engine(it: ClusterFacts) -> Finding | None:
    if it.actions.phase == "stopped":
        return Finding("Kubernetes", Severity.NOTE, it.actions.message, "kairos engine start")
    if it.actions.phase != "failed":
        return None
    return Finding("Kubernetes", Severity.WRONG, it.actions.message, "kairos engine logs")


def _forced(it: ClusterFacts) -> Finding | None:
    """Does this machine's file force a role that it could only have had before the decision?"""
    wish, decision = it.spec.wish, it.actions.decision
    if decision is None or wish is None or not wish.is_master or it.actions.role is not Role.WORKER:
        return None
    message = f"p2p.role is {wish}, but the cluster was decided without this machine as a master, so it is a worker"
    where = "with the operator's key" if it.view.mandate else "on a master"
    return Finding("role", Severity.NOTE, message, f"{where}: kairos role set {it.name_of(it.view.me)} {Role.HA}")


def _clock(it: ClusterFacts) -> Finding | None:
    if it.clock:
        return Finding("clock", Severity.WRONG, it.clock, "timedatectl set-ntp true")
    return Finding("clock", Severity.OK, "this machine's clock agrees with the network's")


def _plugins(it: ClusterFacts) -> Finding | None:
    broken = [f"{row.get('name', '')} ({row['reason']})" for row in it.plugins if row.get("state") == "failed"]
    if broken:
        return Finding("plugins", Severity.WRONG, f"cannot be loaded: {'; '.join(broken)}", "kairos plugins list")
    return Finding("plugins", Severity.OK, f"{len(it.plugins)} are installed")


def _warnings(it: ClusterFacts) -> Finding | None:
    if not it.warnings:
        return None
    return Finding("warnings", Severity.WRONG, "; ".join(it.warnings))  # each says what to do


def _advice(it: ClusterFacts) -> Finding | None:
    return Finding("advice", Severity.NOTE, "; ".join(it.advice)) if it.advice else None


CHECKS: tuple[Callable[[ClusterFacts], Finding | None], ...] = (
    _revocations,
    _guarantee,
    _quorum,
    _memory,
    _one_cluster,
    _initialiser,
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
