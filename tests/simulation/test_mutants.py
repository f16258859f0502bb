"""Mutation tests of the simulator: each injects a bug into the production code, and some seed must detect it.

A mutant that survives means that the simulator would miss a real bug of that kind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

import pytest

from kairos_core.cluster import controller, view_builder
from kairos_core.cluster.actions import Actions
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election import paxos
from kairos_core.cluster.election import rounds as election
from kairos_core.cluster.election.paxos import Ballots, Decision, Round, VoterRegister
from kairos_core.cluster.election.rounds import Candidacy, Election, Moment, Rules
from kairos_core.cluster.generations import continuation, fencing, histories
from kairos_core.cluster.joining import secret_distribution
from kairos_core.cluster.masters import role_authorization, roles
from kairos_core.cluster.removal import node_removal
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.removal.peer_filter import PeerFilter
from kairos_core.cluster.view import OrderedState, View
from kairos_core.gossip.republisher import Republisher
from kairos_core.ledger import buckets, ledger
from kairos_core.ledger.archive import Archive
from kairos_core.ledger.entry import Entry, Verifier
from kairos_core.model import EngineStatus, PeerId, Role
from kairos_core.node import join_tokens, reconciler
from kairos_core.node.reconciler import Reconciler
from kairos_core.trust import signed_orders
from kairos_testing.repeats import repeats
from kairos_testing.simulator.scenarios import SCENARIOS, Scenario
from kairos_testing.simulator.trial import play
from kairos_testing.simulator.world import World

pytestmark = pytest.mark.simulation

Patch = pytest.MonkeyPatch


def catches(scenario: Scenario, seeds: range, *, likely: int = 0) -> int | None:
    """Return a seed that violates a safety invariant, or None. `likely` is tried first."""
    for seed in dict.fromkeys((likely, *seeds)):
        failure = play(scenario, seed).failure
        if failure is not None and "after the last fault" not in failure.reason:
            assert "Traceback" not in failure.reason, failure.reason  # a broken mutant would prove nothing
            return seed
    return None


# -- wiped disks --------------------------------------------------------------------------------------------------


def forget_votes(patch: Patch) -> None:
    """Make a wiped machine start as if it had never voted."""

    patch.setattr(DurableState, "after_loss", lambda incarnation: DurableState(f"wiped-{incarnation}"))
    patch.setattr(election, "is_outranked", lambda *_: False)


def naive_recovery(patch: Patch) -> None:
    forget_votes(patch)


def copy_without_barrier(patch: Patch) -> None:
    """Make a wiped voter copy the highest ballot of `q` others, without getting their promises first."""
    forget_votes(patch)
    right = election.elect

    def elect(view: View, rules: Rules, ballots: Ballots, candidacy: Candidacy, moment: Moment) -> Election:
        is_blank = ballots.register is None and rules.incarnation.startswith("wiped")
        others = [register for peer, register in view.registers.items() if peer != view.me]
        if is_blank and len(others) < rules.quorum:
            return right(view, replace(rules, votes=False), ballots, candidacy, moment)
        if is_blank:
            voted = [other for other in others if other.ballot]
            latest = max(
                voted, key=lambda other: other.ballot or other.promised, default=VoterRegister(others[0].promised)
            )
            promised = max(other.promised for other in others)
            ballots = replace(ballots, register=replace(latest, promised=promised), max_round=promised.round)
        return right(view, rules, ballots, candidacy, moment)

    patch.setattr(controller, "elect", elect)


def no_fence(patch: Patch) -> None:
    """Make a wiped initialiser initialise again."""
    patch.setattr(
        roles, "_init_role", lambda _, decision: Role.MASTER if decision.masters is None else Role.CLUSTER_INIT
    )
    patch.setattr(controller, "_is_other_disk", lambda *_: False)


# -- votes and promises -------------------------------------------------------------------------------------------

right_decided = paxos.decided


def learner_counts_too_few(patch: Patch) -> None:
    def decided(registers: Mapping[PeerId, VoterRegister], needed: int) -> Decision | None:
        return right_decided(registers, needed - 1)

    patch.setattr(paxos, "decided", decided)


def proposer_ignores_votes(patch: Patch) -> None:
    def propose(
        round: Round, registers: Mapping[PeerId, VoterRegister], needed: int, wanted: Decision
    ) -> Decision | None:
        promised = [register for register in registers.values() if register.promised >= round.ballot]
        return wanted if len(promised) >= needed else None

    patch.setattr(paxos, "propose", propose)


def publishes_before_it_saves(patch: Patch) -> None:
    right = Reconciler._after_save

    def at_once(self: Reconciler, durable: DurableState, effects: Callable[[], None]) -> None:
        effects()
        right(self, durable, lambda: None)

    patch.setattr(Reconciler, "_after_save", at_once)


def a_failed_save_counts(patch: Patch) -> None:
    patch.setattr(Reconciler, "save_failed", Reconciler.saved)


# -- more voters than the quorum allows ---------------------------------------------------------------------------


def too_many_voters(world: World) -> None:
    """Four voters with a quorum of two, which discover each other before the network is partitioned."""
    rules = Rules("kairos", quorum=2, nodes_to_start=2, expected=4)
    nodes = [world.add(rules) for _ in range(4)]
    world.meet_all(within=0.2)
    world.run(until=world.random.uniform(0.25, 0.75))
    for _ in range(4):
        shuffled = world.random.sample(nodes, 4)
        world.part(shuffled[:2], shuffled[2:])
        world.run(until=world.now + world.random.uniform(0.5, 12.0))
    world.heal()
    world.meet_all(within=1.0)
    world.settle(60.0)


def reads_only_the_quorum(patch: Patch) -> None:
    patch.setattr(paxos, "read_quorum", lambda needed, _voters: needed)


TOO_MANY = Scenario("too_many_voters", too_many_voters, "")

# -- generations, fencing and malicious members -------------------------------------------------------------------

right_fence = controller._fence


def keeps_its_votes(patch: Patch) -> None:
    """Carry the votes and the cluster of one generation over into the next."""

    def moved(durable: DurableState, generation: int) -> DurableState:
        return replace(durable, generation=generation) if generation > durable.generation else durable

    patch.setattr(controller, "in_generation", moved)


def discards_its_control_plane(patch: Patch) -> None:
    """Make a master of an earlier generation join the next one on its own, losing its data."""
    patch.setattr(controller, "_why_held", lambda *_: "")


def both_clusters_stay(patch: Patch) -> None:
    patch.setattr(controller, "stronger", lambda *_: None)


def size_decides(patch: Patch) -> None:
    """Let the larger cluster win, however new it is."""
    patch.setattr(fencing, "SAME_TIME", 1e9)


def fenced_still_offers(patch: Patch) -> None:
    """Make a fenced cluster keep advertising its API server."""

    def fence(base: Actions, view: View, rival: Decision) -> Actions:
        return replace(right_fence(base, view, rival), publish=base.publish, share=base.share)

    patch.setattr(controller, "_fence", fence)


def any_round_is_accepted(patch: Patch) -> None:
    patch.setattr(paxos, "MAX_ROUND_LEAP", 1 << 70)


def any_generation_is_accepted(patch: Patch) -> None:
    patch.setattr(view_builder, "GENERATION_REACH", 1 << 40)


def no_signature_is_checked(patch: Patch) -> None:
    patch.setattr(Verifier, "is_authentic", lambda *_: True)


def key_ownership_is_not_checked(patch: Patch) -> None:
    patch.setattr(ledger, "is_writer", lambda *_: True)


def uninstalls_before_removal(patch: Patch) -> None:
    """Make a leaving node uninstall Kubernetes while it is still in the cluster."""
    patch.setattr(node_removal, "is_out", lambda *_: True)


def removal_is_not_confirmed(patch: Patch) -> None:
    """Make a leaving node skip the second removal, which catches a rejoin while its Kubernetes still ran."""
    patch.setattr(node_removal, "is_over", lambda *_: True)


def all_nodes_are_removed(patch: Patch) -> None:
    """Make a master remove all nodes, not only those that asked to leave."""

    def all_of_them(view: View, decision: Decision) -> tuple[NodeRemoval, ...]:
        return tuple(NodeRemoval(decision.cluster_id, peer, "") for peer in view.nodes if peer != view.me)

    patch.setattr(node_removal, "nodes_to_remove", all_of_them)


def only_the_first_one_assigns(patch: Patch) -> None:
    patch.setattr(roles, "assigner", lambda _view, decision, _lost: decision.init)


def role_requests_are_not_authorized(patch: Patch) -> None:
    patch.setattr(controller, "authorized_view", lambda view, _decision: view)


def any_node_starts_a_generation(patch: Patch) -> None:
    def electorate(quorum: int, masters: frozenset[PeerId], mandate: OrderedState | None) -> view_builder.Electorate:
        return view_builder.ANYBODY if mandate is None else view_builder.Electorate(quorum, masters, mandate)

    patch.setattr(reconciler, "Electorate", electorate)


def operators_need_no_grant(patch: Patch) -> None:
    patch.setattr(controller, "operators", lambda view: role_authorization.operators(replace(view, mandate=None)))


def a_quorum_needs_no_order(patch: Patch) -> None:
    patch.setattr(reconciler, "Electorate", lambda quorum, masters, _: view_builder.Electorate(quorum, masters))


def the_larger_claim_stays(patch: Patch) -> None:
    def larger(view: View, decision: Decision, _: bool) -> Decision | None:
        return next((claim for claim in view.claims.values() if claim.seen > decision.seen), None)

    patch.setattr(controller, "stronger", larger)


def every_worker_is_a_spare(patch: Patch) -> None:
    patch.setattr(OrderedState, "may_lead", lambda *_: True)


def any_key_signs_orders(patch: Patch) -> None:
    patch.setattr(signed_orders, "is_signed_by", lambda *_: True)


def revoked_voters_are_not_counted(patch: Patch) -> None:
    right = PeerFilter.view
    patch.setattr(PeerFilter, "view", lambda screen, view: replace(right(screen, view), hidden_voters=frozenset()))


def one_token_joins_all(patch: Patch) -> None:
    """Make masters share the masters' join token with workers too."""

    def text(name: str, share: secret_distribution.Share, engine: EngineStatus, token: str) -> str:
        return token

    patch.setattr(join_tokens, "text_to_share", text)


# -- stored values, and machines that are off for days --------------------------------------------------------------


def deletions_end_with_their_lease(patch: Patch) -> None:
    right = Archive.trim

    def trim(archive: Archive, unix_now: float) -> list[Entry]:
        over = [entry for entry in archive if entry.is_deleted and entry.expires_at <= unix_now]
        for entry in over:
            del archive._entries[entry.bucket, entry.key]
        return [*over, *right(archive, unix_now)]

    patch.setattr(Archive, "trim", trim)


def the_last_received_entry_wins(patch: Patch) -> None:
    """Make republished old entries replace newer ones."""

    def is_news(archive: Archive, entry: Entry, _: float) -> bool:
        current = archive.get(entry.bucket, entry.key)
        return archive.keeps(entry) and (current is None or current.id != entry.id)

    patch.setattr(Archive, "is_news", is_news)


def signing_again_is_writing(patch: Patch) -> None:
    patch.setattr(buckets, "written_at", lambda entry: int(entry.signed_at))


def nothing_is_republished(patch: Patch) -> None:
    patch.setattr(Republisher, "plan", lambda *_: {})


def a_restored_master_starts_without_data(patch: Patch) -> None:
    patch.setattr(continuation, "must_restore", lambda *_: False)


def an_old_master_is_not_fenced(patch: Patch) -> None:
    patch.setattr(continuation, "is_outdated", lambda *_: False)


def the_highest_order_wins(patch: Patch) -> None:
    patch.setattr(histories.Histories, "_succeeds", lambda *_: True)


def every_vote_replaces_every_cluster(patch: Patch) -> None:
    right = view_builder.ViewBuilder._count_votes
    patch.setattr(view_builder.ViewBuilder, "_count_votes", lambda builder, _: right(builder, frozenset()))


FIRST_SEEDS = {nothing_is_republished: 127, the_larger_claim_stays: 4, signing_again_is_writing: 54}
"""The first seed to try, for bugs that few seeds expose."""


@pytest.mark.parametrize(
    ("mutate", "name", "reason"),
    [
        (publishes_before_it_saves, "restart_storm", "before it has saved"),
        (a_failed_save_counts, "restart_storm", "not on its disk"),
        (deletions_end_with_their_lease, "long_absences", "and None was written last"),
        (the_last_received_entry_wins, "false_carriers", "was written last"),
        (signing_again_is_writing, "long_absences", "was written last"),
        (nothing_is_republished, "long_absences", "reads None under"),
        (no_signature_is_checked, "false_carriers", "reads forged"),
        (keeps_its_votes, "new_generations", "follows a decision of generation"),
        (discards_its_control_plane, "new_generations", "gives up the control plane"),
        (a_restored_master_starts_without_data, "restores", "starts an API server with the data"),
        (an_old_master_is_not_fenced, "restores", "keeps serving"),
        (both_clusters_stay, "two_clusters_meet", "not fenced off"),
        (size_decides, "late_sites", "fenced off by the newer cluster"),
        (the_highest_order_wins, "separate_histories", "without a command"),
        (every_vote_replaces_every_cluster, "separate_histories", "without a command"),
        (fenced_still_offers, "two_clusters_meet", "fenced off and shares"),
        (any_round_is_accepted, "absurd_claims", "after the last fault"),
        (any_generation_is_accepted, "absurd_claims", "only the malicious member requested"),
        (no_signature_is_checked, "forged_entries", "did not write"),
        (key_ownership_is_not_checked, "forged_entries", "did not write"),
        (uninstalls_before_removal, "departures", "no master has removed it"),
        (removal_is_not_confirmed, "departures", "has left, and is still in"),
        (all_nodes_are_removed, "departures", "which is not leaving"),
        (only_the_first_one_assigns, "lost_masters", "serve instead of three"),
        (role_requests_are_not_authorized, "stolen_worker", "at a worker's request"),
        (one_token_joins_all, "stolen_worker", "can open the token of masters"),
        (any_node_starts_a_generation, "stolen_worker", "abandons the cluster"),
        (operators_need_no_grant, "stolen_worker", "can open the kubeconfig"),
        (a_quorum_needs_no_order, "stolen_worker", "abandons the cluster"),
        (the_larger_claim_stays, "stolen_worker", "a cluster that a worker claims"),
        (every_worker_is_a_spare, "stolen_worker", "changed the set of masters"),
        (any_key_signs_orders, "stolen_worker", "changed the set of masters"),
        (revoked_voters_are_not_counted, "revoked_voter", "two decisions"),
    ],
)
def test_a_scenario_reports_the_expected_violation_for_an_injected_bug(
    mutate: Callable[[Patch], None], name: str, reason: str, monkeypatch: Patch
) -> None:
    mutate(monkeypatch)
    others: list[str] = []
    first = FIRST_SEEDS.get(mutate, 0)
    for seed in range(first, first + 40):
        failure = play(SCENARIOS[name], seed).failure
        if failure is not None and reason in failure.reason:
            return
        others += [failure.reason] if failure is not None else []
    pytest.fail(f"{mutate.__name__} went unnoticed for 40 seeds; other failures: {others[:3]}")


MUTANTS: list[tuple[Callable[[Patch], None], Scenario, int]] = [
    (naive_recovery, SCENARIOS["wiped_disk"], 3),
    (copy_without_barrier, SCENARIOS["wiped_disk"], 201),
    (no_fence, SCENARIOS["wiped_disk"], 14),
    (learner_counts_too_few, SCENARIOS["partition_during_start"], 24),
    (proposer_ignores_votes, SCENARIOS["partition_during_start"], 12),
    (reads_only_the_quorum, TOO_MANY, 4),
]
"""Each mutant with the seed that last caught it. If that seed no longer does, the others are searched."""


@pytest.mark.simulation
@pytest.mark.parametrize(("mutate", "scenario", "likely"), MUTANTS, ids=[mutate.__name__ for mutate, *_ in MUTANTS])
def test_a_scenario_catches_an_injected_election_bug(
    mutate: Callable[[Patch], None], scenario: Scenario, likely: int, monkeypatch: Patch
) -> None:
    mutate(monkeypatch)
    assert catches(scenario, range(400), likely=likely) is not None, f"{mutate.__name__} went unnoticed"


@pytest.mark.simulation
def test_an_election_with_more_voters_than_expected_is_safe_with_a_larger_quorum() -> None:
    assert catches(TOO_MANY, range(repeats(25, 100))) is None
