"""Decides when a node votes, leads a round or waits in the election of the first master (the initialiser).

Waiting for the network to settle makes a good choice likely. `paxos` guarantees a single result, whatever the timing.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from kairos_core.cluster.election import paxos
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, Recovery, Round
from kairos_core.cluster.election.voter_recovery import is_outranked, recover
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import Phase, Report, View
from kairos_core.ledger import buckets
from kairos_core.model import PeerId, Role

SETTLE = 10.0
"""Seconds without a new node before a leader proposes. A higher value includes slow machines; a lower one starts
sooner. It affects only the quality of the choice, never safety."""

SETTLE_ALL_HERE = 0.3
"""Seconds without a newcomer before a leader proposes when all expected nodes are here: no node is left to wait for."""

SETTLE_ALONE = 3.0
"""The same for a node that may start alone. It may have the file of an existing cluster's first machine, so it must
have the time to find that cluster on its LAN. A higher value delays every cluster of one machine."""

ROUND_TIMEOUT = 1.0
"""Seconds (up to twice as many, at random) after which a leader whose ballot was superseded opens another round. It
doubles with each round, up to MAX_ROUND_TIMEOUT, so that two leaders on slow machines stop superseding each other."""

MAX_ROUND_TIMEOUT = 8.0

JOIN_ONLY = 1000
"""The highest `p2p.minimum_nodes`. It is set on machines that must join an existing cluster, and never start one."""

VOTES_IN_TRANSIT = 15.0
"""Seconds for which a node that sees others follow a decision waits for the votes that prove it."""

STALLED = 120.0
"""Seconds after which a leader replaces a round that was not superseded, in case the ledger rejected its entries. It is
long because the ledger delivers every promise eventually, and a new round discards those in transit."""


@dataclass(frozen=True, slots=True)
class Rules:
    """The settings for electing the first master. Only `incarnation` and `votes` differ between nodes."""

    network_id: str
    incarnation: str = ""
    votes: bool = True
    quorum: int = 2
    nodes_to_start: int = 2
    expected: int | None = None  # nodes to wait for
    ha_masters: int | None = None  # None: no HA


@dataclass(frozen=True, slots=True)
class Candidacy:
    """The part of a node's election state that is kept only in memory. Times are monotonic seconds."""

    seen: tuple[PeerId, ...] = ()
    since: float = 0.0
    round: Round | None = None


@dataclass(frozen=True, slots=True)
class Election:
    """The outcome of one election step: the ballots to save, the entries to publish, and the status message."""

    ballots: Ballots
    candidacy: Candidacy
    publish: tuple[tuple[str, str, Any], ...] = ()
    phase: Phase = Phase.DECIDING
    message: str = ""
    wake_at: float = float("inf")
    needed: int = 0  # the number of nodes that it waits for, or 0


@dataclass(frozen=True, slots=True)
class Wait:
    """A reason to expect members that this node has not met, and the monotonic time at which it stops waiting."""

    until: float
    reason: str
    is_for_ledger: bool = False
    """True if the members have answered, and only their ledger entries may be missing."""


@dataclass(frozen=True, slots=True)
class Moment:
    """The inputs of one election step: the monotonic time (`now`) and a source of random numbers in [0, 1) (`draw`)."""

    now: float
    draw: Callable[[], float]
    awake_since: float = -inf
    """The end of this node's last freeze or suspend."""
    wait: Wait | None = None
    """Delays the first election, because the expected members may have a cluster already."""


def elect(view: View, rules: Rules, ballots: Ballots, candidacy: Candidacy, moment: Moment) -> Election:
    """Run one step of the election on this node. Save the returned `ballots` (fsync) before publishing anything."""
    if rules.votes:
        ballots = _take_part(view, rules, ballots)
    registers = dict(view.registers)
    # This node's own register may be newer than its copy in the ledger. During a recovery it cannot be
    # trusted.
    if ballots.register is not None and ballots.recovery is None:
        registers[view.me] = ballots.register
    if (
        ballots.decided is None
        and (proven := paxos.decided({**view.hidden_votes, **registers}, rules.quorum)) is not None
    ):
        ballots = replace(ballots, decided=proven)
    own = _own_entries(view, rules, ballots)
    if ballots.decided is not None or not rules.votes:
        return Election(ballots, candidacy, own)
    candidates = view.candidates()
    # Each node that comes or goes restarts the time for which the network must settle.
    if candidates != candidacy.seen:
        candidacy = replace(candidacy, seen=candidates, since=moment.now)
    election = Election(ballots, candidacy, own)
    if ballots.recovery is not None:
        return replace(election, message=_recovery_message(view, rules))
    step = _prove_again if _followed(view) and len(candidates) >= rules.quorum else _lead
    return step(replace(view, registers=registers), rules, election, moment)


def _take_part(view: View, rules: Rules, ballots: Ballots) -> Ballots:
    """Cast this node's vote. If the node has lost its Paxos promises, recover them first."""
    if ballots.recovery is None and is_outranked(ballots, view.registers.get(view.me)):
        ballots = replace(ballots, recovery=Recovery())
    if ballots.recovery is None:
        # Stops a member from replacing the votes that prove the decision with votes for its own cluster.
        settled = ballots.decided if view.mandate is not None else None
        proposals = (each for each in view.proposals.values() if settled in (None, each[1]))
        return paxos.vote(_with_late_vote(view, rules, ballots), view.prepares.values(), proposals)
    seen = [*view.prepares.values(), *(ballot for ballot, _ in view.proposals.values())]
    return recover(view.me, ballots, view.registers, seen, _read_quorum(view, rules))


def _with_late_vote(view: View, rules: Rules, ballots: Ballots) -> Ballots:
    """If this node has never voted, vote for the proposal that already won, even if that proposal has expired.

    A proposal expires a day after its proposer has gone. Without these late votes, the proof of the decision would
    disappear with a cluster's first machines, and later ones could hold a second election.
    """
    if ballots.register is not None and ballots.register.ballot is not None:
        return ballots
    proven = paxos.proven({**view.hidden_votes, **view.registers}, rules.quorum)
    return paxos.vote(ballots, [], [each for each in proven if ballots.decided in (None, each[1])][:1])


def is_stranded(view: View, rules: Rules) -> bool:
    """Return True if this node has lost its Paxos state and cannot recover it, because too few other voters exist.

    This happens when the quorum needs every voter, such as two of two.
    """
    return len(view.voters() - {view.me}) < _read_quorum(view, rules)


def _recovery_message(view: View, rules: Rules) -> str:
    if is_stranded(view, rules):
        return (
            "this machine's election state was lost with its disk, and there are too few other voters to "
            "recover it: add a machine, or abandon any elected cluster: kairos cluster new-generation"
        )
    return (
        "this machine's election state was lost with its disk, so it does not vote until "
        f"{_read_quorum(view, rules)} other voters have answered; are all of them running?"
    )


def needed_to_start(view: View, rules: Rules) -> int:
    """Return the number of nodes that must be online before an election starts."""
    # minimum_nodes applies only to the first start: a new generation usually follows the loss of a machine.
    return max(rules.quorum, rules.nodes_to_start if view.generation == 1 else 1)


def bridge_quorum(view: View, configured: int) -> int:
    """Return the votes that prove a decision to a bridge, whose `p2p.minimum_nodes` may differ from the nodes'.

    Every node votes sooner or later. So if a master exists among fewer nodes than `configured`, the quorum is smaller.
    """
    members = view.members()
    has_master = any(view.reports.get(peer, Report()).role.startswith(Role.MASTER) for peer in members)
    return min(configured, len(members)) if has_master else configured


def is_quorum_too_large(rules: Rules, online: int) -> bool:
    """Return True if `p2p.minimum_nodes` lets this many nodes start, but the token's quorum does not."""
    return rules.expected is not None and rules.expected <= online < rules.quorum


def largest_needed_to_start(view: View, rules: Rules) -> int:
    """Return the largest number of nodes that any online node waits for. Use this number only for display.

    A bridge that has only the token does not know `minimum_nodes`, so the number is read from the nodes' reports.
    """
    reports = (report for peer, report in view.reports.items() if peer in view.alive)
    return max([needed_to_start(view, rules), *(report.needed for report in reports)])


def _lead(view: View, rules: Rules, election: Election, moment: Moment) -> Election:
    """Open a Paxos round or propose a value, if this node is the preferred choice for first master."""
    here = len(election.candidacy.seen)
    needed = needed_to_start(view, rules)
    if here < needed:
        phase = Phase.DISCOVERING if here <= 1 else Phase.DECIDING
        message = f"{here} of {needed} nodes are here; waiting for the others"
        if needed == JOIN_ONLY and needed > rules.quorum:  # the token of 1,999 nodes has this quorum
            message = "waiting for the existing cluster to come online"
            needed = 0
        elif view.generation == 1 and is_quorum_too_large(rules, here):
            message += f". The token sets that number; a smaller cluster needs its own: kairos init --nodes {here}"
        return replace(election, phase=phase, message=message, needed=needed)
    eligible = roles.initialisers(view, view.generation)
    if not eligible:
        return replace(election, message=_why_none_is_eligible(view))
    if moment.wait is not None and _must_wait(view, moment.wait):
        message = f"the election waits for up to 3 minutes: {moment.wait.reason}"
        return replace(election, message=message, wake_at=moment.wait.until)
    # Nodes with the same view agree on who is first, so usually only one of them opens rounds.
    if eligible[0] != view.me:
        return replace(election, message=f"{here} nodes are here; {eligible[0].short} leads the decision")
    starts = election.candidacy.since + _settle_time(rules, here)
    if moment.now < starts:
        return replace(election, message=f"{here} nodes are here; waiting for more to come", wake_at=starts)
    return _run_round(view, rules, election, moment)


def _why_none_is_eligible(view: View) -> str:
    if any(view.wish_of(peer) is None for peer in view.candidates()):
        return "Kubernetes cannot start on any machine that may be the master. See: kairos doctor"
    return "no node may initialise the cluster: p2p.role gives all of them another role"


def _followed(view: View) -> Decision | None:
    """Return the elected cluster that the online nodes follow, unless they follow none or several."""
    claims = [decision for peer, decision in view.claims.items() if peer in view.alive and peer != view.me]
    is_clear = bool(claims) and claims[0].continues is None and all(each == claims[0] for each in claims)
    return claims[0] if is_clear else None


def _prove_again(view: View, rules: Rules, election: Election, moment: Moment) -> Election:
    """Open a round for a decision that too few votes prove, because the others have expired with lost machines.

    The nodes that know the decision open no round, so the first of the others does.
    """
    election = replace(election, message="waiting for the votes that prove the cluster's election")
    starts = election.candidacy.since + VOTES_IN_TRANSIT
    if moment.now < starts:
        return replace(election, wake_at=starts)
    undecided = (peer for peer in election.candidacy.seen if peer == view.me or peer not in view.claims)
    return _run_round(view, rules, election, moment) if next(undecided, None) == view.me else election


def _must_wait(view: View, wait: Wait) -> bool:
    """Return True if the expected members may have a cluster that this node does not know yet."""
    if view.generation > 1:
        return False
    if not wait.is_for_ledger:
        return True
    bridges = {peer for peer, node in view.nodes.items() if node.kind != "node"}
    undecided = {peer for peer, report in view.reports.items() if report.phase in (Phase.DISCOVERING, Phase.DECIDING)}
    undecided |= {peer for peer, node in view.nodes.items() if node.has_obstacle and not node.node}
    return not {*view.alive, *view.nodes} <= {view.me, *bridges, *undecided}


def _run_round(view: View, rules: Rules, election: Election, moment: Moment) -> Election:
    round = election.candidacy.round
    if round is None or moment.now >= _ends_at(view, round):
        return _open_round(view, rules, election, moment)
    return _propose(view, rules, election, round, moment)


def _settle_time(rules: Rules, here: int) -> float:
    if rules.expected is None or here < rules.expected:
        return SETTLE
    return SETTLE_ALONE if here == 1 else SETTLE_ALL_HERE


def _ends_at(view: View, round: Round) -> float:
    """Return the time at which the leader gives up an election round."""
    is_superseded = any(paxos.supersedes(ballot, round.ballot) for ballot in _ballots(view))
    return round.started + (round.patience if is_superseded else STALLED)


def _ballots(view: View) -> list[Ballot]:
    return [*(register.promised for register in view.registers.values()), *view.prepares.values()]


def _open_round(view: View, rules: Rules, election: Election, moment: Moment) -> Election:
    ballot = paxos.next_ballot(view.me, election.ballots, _ballots(view))
    if ballot.round > paxos.LAST_ROUND:
        return replace(election, message="all rounds of this election are used up: kairos cluster new-generation")
    last = election.candidacy.round
    timeout = min(MAX_ROUND_TIMEOUT, 2 * last.patience) if last else ROUND_TIMEOUT
    # The random share keeps two leaders from timing out together, and superseding each other again.
    round = Round(ballot, moment.now, timeout * (1 + moment.draw()))
    # Our own promise belongs to the same save.
    ballots = paxos.vote(replace(election.ballots, max_round=ballot.round), [ballot], [])
    prepare = (buckets.PREPARES, _key(view, rules), [ballot.encode(), None])
    return replace(
        election,
        ballots=ballots,
        candidacy=replace(election.candidacy, round=round),
        publish=(*_own_entries(view, rules, ballots), prepare),
        message=f"asking {len(election.candidacy.seen)} nodes for their promise",
        wake_at=moment.now + round.patience,
    )


def _propose(view: View, rules: Rules, election: Election, round: Round, moment: Moment) -> Election:
    election = replace(election, wake_at=_ends_at(view, round), message="waiting for promises and votes")
    if round.proposed:  # Paxos allows only one value for a ballot
        return election
    enough = _read_quorum(view, rules)
    wanted = _followed(view) or _wanted(view, rules, round, moment)
    # If a promise reports an earlier vote, Paxos proposes that value instead of `wanted`.
    value = paxos.propose(round, view.registers, enough, wanted)
    if value is None:
        return replace(election, message=f"waiting for the promises of {enough} nodes; are all of them running?")
    ballots = paxos.vote(election.ballots, [], [(round.ballot, value)])
    proposal = (buckets.PROPOSALS, _key(view, rules), [round.ballot.encode(), value.encode()])
    return replace(
        election,
        ballots=ballots,
        candidacy=replace(election.candidacy, round=replace(round, proposed=True)),
        publish=(*_own_entries(view, rules, ballots), proposal),
    )


def _read_quorum(view: View, rules: Rules) -> int:
    return paxos.read_quorum(rules.quorum, len(view.voters()))


def _wanted(view: View, rules: Rules, round: Round, moment: Moment) -> Decision:
    cluster_id = f"{rules.network_id}-{int(moment.draw() * (1 << 48)):012x}"
    ha = roles.first_ha(view, view.me, rules.ha_masters or 0, view.generation)
    here = len(view.candidates())
    return Decision(
        cluster_id, view.me, rules.incarnation, ha, rules.ha_masters, view.generation, here, round.ballot.round
    )


def _own_entries(view: View, rules: Rules, ballots: Ballots) -> tuple[tuple[str, str, Any], ...]:
    """Return this voter's Paxos ledger entries: its promise and vote, or the ballot that it uses for voter recovery.

    The register from before the state loss stays unchanged: it is signed, and still true.
    """
    key = _key(view, rules)
    recovery = ballots.recovery
    if not rules.votes:
        return ()
    if recovery is not None:
        return ((buckets.PREPARES, key, [recovery.barrier.encode(), None]),) if recovery.barrier else ()
    return ((buckets.REGISTERS, key, ballots.register.encode()),) if ballots.register else ()


def _key(view: View, rules: Rules) -> str:
    return f"{rules.network_id}/{view.generation}/{view.me}"


def guarantee(view: View, rules: Rules, *, is_decided: bool = False) -> str:
    """Return a sentence that describes how well this configuration prevents a second cluster.

    After the decision, the votes of machines that have left no longer count.
    """
    count = len(view.members() if is_decided else view.voters())
    bound = 2 * rules.quorum - 1
    if count <= bound:
        return (
            f"at most one cluster under any partition, loss or crash: {count} nodes may vote and {rules.quorum} "
            "votes decide"
        )
    if is_decided:
        return (
            "at most one cluster as long as its nodes knew of each other when it was decided. New nodes join it: "
            "start them where they can reach the existing nodes"
        )
    return (
        f"at most one cluster as long as nodes know of each other when it is decided: {count} nodes may vote and "
        f"{rules.quorum} votes decide, which alone rules out two clusters for up to {bound}. For a guarantee "
        f"under any partition, create the token with: kairos generate-token --nodes {count}"
    )
