"""The findings of `kairos doctor` for given cluster states."""

from dataclasses import replace

import pytest

from kairos_app.health.cluster_checks import ClusterFacts, examine
from kairos_app.health.summary import judge
from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, Recovery, VoterRegister
from kairos_core.cluster.election.rounds import Rules, largest_needed_to_start
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.view import NodeEntry, OrderedState, RemovalStatus, Report, View
from kairos_core.model import Finding, PeerId, Role, Severity

A, B, C, D = (PeerId(bytes([n]) * 32) for n in range(1, 5))
DECISION = Decision("kairos-1", A, "1")
NODES = {peer: NodeEntry(peer, name, incarnation="1") for peer, name in ((A, "a"), (B, "b"), (C, "c"))}
VIEW = View(me=B, nodes=NODES, alive=frozenset(NODES), claims={A: DECISION, B: DECISION})
HEALTHY = ClusterFacts(
    VIEW, Spec("b", Rules("kairos", quorum=2)), Actions(LocalState(DurableState("1")), decision=DECISION, phase="ready")
)


def findings(facts: ClusterFacts) -> dict[str, Finding]:
    return {finding.check: finding for finding in examine(facts)}


def look(**changes: object) -> dict[str, Finding]:
    return findings(replace(HEALTHY, view=replace(VIEW, **changes)))


def test_all_findings_of_a_healthy_network_are_ok() -> None:
    assert {finding.verdict for finding in examine(HEALTHY)} == {Severity.OK}


def test_doctor_prints_how_to_promote_a_worker_that_is_configured_as_a_master() -> None:
    it = replace(HEALTHY, spec=replace(HEALTHY.spec, wish=Role.HA), actions=replace(HEALTHY.actions, role=Role.WORKER))
    assert findings(it)["role"].remedy == "on a master: kairos role set b master/ha"
    assert "role" not in findings(replace(it, actions=replace(it.actions, role=Role.HA)))


def test_doctor_warns_about_a_too_small_quorum_only_before_the_election() -> None:
    four = replace(VIEW, nodes={**NODES, D: NodeEntry(D, "d")})
    undecided = findings(replace(HEALTHY, view=four, actions=replace(HEALTHY.actions, decision=None)))["guarantee"]
    assert (undecided.verdict, undecided.remedy) == (Severity.NOTE, "kairos generate-token --nodes 4")
    finding = findings(replace(HEALTHY, view=four))["guarantee"]
    assert (finding.verdict, finding.remedy) == (Severity.OK, ""), "a new token would be a new network"


def test_a_machine_that_rejoined_with_a_new_identity_counts_as_one_voter() -> None:
    ballot = Ballot(1, D)
    finding = look(registers={D: VoterRegister(ballot, ballot, DECISION)})["guarantee"]
    assert "3 nodes may vote" in finding.message


def test_an_unresponsive_first_master_is_an_error_only_if_it_is_the_only_master() -> None:
    alone = look(alive=frozenset((B, C)))["first master"]
    assert alone.verdict is Severity.WRONG
    assert "kairos restore" in alone.remedy
    ha = replace(DECISION, ha=(C,), masters=1)
    it = replace(
        HEALTHY, view=replace(VIEW, alive=frozenset((B, C)), claims={}), actions=replace(HEALTHY.actions, decision=ha)
    )
    assert findings(it)["first master"].verdict is Severity.NOTE
    place = ("kairos-1", C)
    replaced = {"assignments": {place: (C, B)}, "epochs": {place: 1}, "expelled": {place: (A,)}}
    finding = findings(replace(it, view=replace(it.view, **replaced)))["first master"]
    assert (finding.verdict, finding.message) == (Severity.OK, "another master has replaced the first master a")


def test_doctor_reports_an_error_if_the_first_masters_disk_was_replaced() -> None:
    finding = look(nodes={**NODES, A: replace(NODES[A], incarnation="2")})["first master"]
    assert (finding.verdict, "disk of a" in finding.message) == (Severity.WRONG, True)


@pytest.mark.parametrize(
    ("present", "wanted", "advice"),
    [
        ((), 2, {"too-few-masters": "kairos cluster grow --masters 3"}),
        ((B,), 2, {}),  # the note about two members of etcd has the same advice
        ((B, C), 4, {"too-few-masters": "add 2 machines, and then run: kairos cluster grow --masters 5"}),
    ],
)
def test_missing_masters_get_one_note(present: tuple[PeerId, ...], wanted: int, advice: dict[str, str]) -> None:
    decision = replace(DECISION, ha=present, masters=wanted)
    reports = {peer: Report(role="worker") for peer in (B, C) if peer not in present}
    view = replace(VIEW, claims={}, reports=reports, mandate=OrderedState())
    found = examine(replace(HEALTHY, view=view, actions=replace(HEALTHY.actions, decision=decision)))
    assert {each.code: each.remedy for each in found if each.verdict is not Severity.OK} == advice


def test_an_unresponsive_additional_master_is_reported_by_name() -> None:
    ha = replace(DECISION, ha=(C,), masters=1)
    it = replace(HEALTHY, view=replace(VIEW, alive=frozenset((A, B))), actions=replace(HEALTHY.actions, decision=ha))
    finding = findings(it)["further masters"]
    assert (finding.verdict, finding.message.startswith("c ")) == (Severity.WRONG, True)
    assert "needs a majority" in finding.message, "one of two is not a majority"


@pytest.mark.parametrize(("lost", "name", "check"), [(A, "a", "first master"), (B, "b", "further masters")])
def test_with_an_external_database_a_lost_master_of_two_is_removed_and_not_restored(lost, name, check) -> None:
    ha = replace(DECISION, ha=(B,), masters=1)
    reports = dict.fromkeys(NODES, Report(engine="ready"))
    view = replace(VIEW, me=C, alive=frozenset(NODES) - {lost}, reports=reports, database_users=frozenset((A, B)))
    it = replace(HEALTHY, view=view, actions=replace(HEALTHY.actions, decision=ha))
    assert findings(it)[check].commands == (f"kairos node remove {name}",)
    assert not [each for each in examine(it) if "majority" in each.message or "restore" in each.remedy]
    both_lost = replace(it, view=replace(view, alive=frozenset((C, D))))
    assert findings(both_lost)[check].commands == ("kairos restore",)


def test_the_finding_shows_why_an_unresponsive_master_cannot_be_replaced() -> None:
    ha = replace(DECISION, ha=(C, B), masters=2)
    failed = {("kairos-1", C, A): RemovalStatus(is_done=False, message="etcd does not answer")}
    state = replace(
        VIEW, alive=frozenset((A, B)), farewells=failed, reports={p: Report(engine="ready") for p in (A, B)}
    )
    it = replace(HEALTHY, view=state, actions=replace(HEALTHY.actions, decision=ha))
    assert "cannot be replaced yet: etcd does not answer" in findings(it)["further masters"].message


def test_the_health_summary_reports_a_failing_node_removal_until_it_succeeds() -> None:
    failed = {("kairos-1", D, A): RemovalStatus(is_done=False, message="a webhook refuses")}
    state = replace(VIEW, mandate=OrderedState(revoked={D: "d"}), reports={A: Report(engine="ready")}, farewells=failed)
    for alive in (frozenset(NODES), frozenset((A, B))):
        it = replace(HEALTHY, view=replace(state, alive=alive))
        assert "the revoked node d is not removed yet: a webhook refuses" in judge(it.situation, examine(it)).message
    done = replace(state, farewells=dict.fromkeys(failed, RemovalStatus(is_done=True)))
    assert "revocation" not in findings(replace(HEALTHY, view=done))


def test_a_node_whose_kubernetes_has_failed_is_reported_on_all_other_nodes() -> None:
    reports = {C: Report(engine="failed", message="k3s has ended")}
    finding = look(reports=reports)["other nodes"]
    assert (finding.verdict, finding.message) == (Severity.WRONG, "c: k3s has ended")
    assert "other nodes" not in look(reports=reports, me=C)


def test_a_disconnected_machine_does_not_report_problems_of_other_machines() -> None:
    ha = replace(DECISION, ha=(C,), masters=1)
    alone = replace(VIEW, alive=frozenset((B,)), claims={})
    found = findings(replace(HEALTHY, view=alone, actions=replace(HEALTHY.actions, decision=ha)))
    assert {finding.verdict for finding in found.values()} == {Severity.OK}


def test_doctor_does_not_suggest_a_new_cluster_if_one_of_two_machines_is_lost() -> None:
    two = {peer: NODES[peer] for peer in (A, B)}
    finding = look(nodes=two, alive=frozenset((B,)))["first master"]
    assert finding.verdict is Severity.WRONG
    assert "new-generation" not in finding.remedy
    assert "this machine's cable" in finding.remedy


def test_two_manually_configured_masters_are_reported() -> None:
    by_hand = replace(
        HEALTHY,
        spec=replace(HEALTHY.spec, automatic=False),
        view=replace(VIEW, reports={peer: Report(role=Role.MASTER) for peer in (A, C)}),
        actions=replace(HEALTHY.actions, decision=None),
    )
    assert "a, c" in findings(by_hand)["one cluster"].message


def test_waiting_for_a_quorum_on_the_first_machine_is_not_an_error() -> None:
    alone = replace(VIEW, nodes={B: NODES[B]}, alive=frozenset((B,)), claims={})
    found = findings(replace(HEALTHY, view=alone, actions=replace(HEALTHY.actions, decision=None)))["quorum"]
    assert found.verdict is Severity.NOTE
    assert found.message == "2 machines are needed to elect the first master, and 1 is online"
    assert found.remedy == "on the other machines, with this token: kairos start"


def test_doctor_reports_missing_voters_or_lost_election_state_before_the_election() -> None:
    lost = LocalState(DurableState("1", Ballots(recovery=Recovery()), generation=0))
    it = replace(HEALTHY, view=replace(VIEW, alive=frozenset((B, D)), claims={}), actions=Actions(lost))
    found = findings(it)  # D is a bridge
    assert {found[name].verdict for name in ("quorum", "memory")} == {Severity.WRONG}


def test_doctor_suggests_a_new_cluster_generation_if_election_state_is_unrecoverable() -> None:
    lost = Actions(LocalState(DurableState("1", Ballots(recovery=Recovery()), generation=0)))
    two = replace(VIEW, nodes={peer: VIEW.nodes[peer] for peer in (A, B)}, alive=frozenset((A, B)), claims={})
    assert findings(replace(HEALTHY, view=two, actions=lost))["memory"].remedy.endswith("kairos cluster new-generation")
    assert "kairos start" in findings(replace(HEALTHY, actions=lost))["memory"].remedy, "with three, two others can"


def test_clock_errors_broken_plugins_and_warnings_are_reported_as_errors() -> None:
    rows = ({"name": "dht", "state": "failed", "reason": "no module"},)
    full = Finding("warnings", Severity.WRONG, "the disk is full", code="state-not-saved")
    found = findings(replace(HEALTHY, clock="it is a day off", plugins=rows, warnings=(full,)))
    assert {found[name].verdict for name in ("clock", "plugins", "warnings")} == {Severity.WRONG}
    assert "dht (no module)" in found["plugins"].message


def test_doctor_reports_configuration_advice_only_as_a_note() -> None:
    assert findings(replace(HEALTHY, advice=("p2p.ha has moved",)))["advice"].verdict is Severity.NOTE


def test_doctor_suggests_the_adopt_command_for_a_disk_with_old_control_plane_data() -> None:
    durable = DurableState("1", runs="kairos-0", serves=True)
    it = replace(HEALTHY, actions=replace(HEALTHY.actions, local=LocalState(durable), phase="waiting", message="held"))
    assert findings(it)["this disk"].remedy.endswith("on this machine stop: kairos cluster adopt kairos-1")


def test_the_clock_is_reported_as_ok_only_after_a_comparison() -> None:
    assert "clock" not in findings(HEALTHY)
    assert findings(replace(HEALTHY, agreeing_clocks=2))["clock"].message.endswith("agrees with 2 other machines")


def test_a_waiting_master_of_the_current_cluster_is_not_told_to_adopt_it() -> None:
    local = LocalState(DurableState("1", runs=DECISION.cluster_id, serves=True))
    paused = replace(HEALTHY.actions, local=local, phase="waiting", message="the API is paused")
    assert "this disk" not in findings(replace(HEALTHY, actions=paused))
    replaced = replace(paused, message="this master was replaced", is_held=True)
    assert "this disk" in findings(replace(HEALTHY, actions=replaced))


def test_each_failed_machine_is_a_problem_of_its_own_whatever_its_message() -> None:
    def problems(message: str, *peers: PeerId) -> list[tuple[str, str]]:
        reports = dict.fromkeys(peers, Report(engine="failed", message=message))
        found = examine(replace(HEALTHY, view=replace(VIEW, reports=reports)))
        return [(each.code, each.subject) for each in found if each.verdict is Severity.WRONG]

    assert problems("exited 2 times", C) == problems("exited 3 times", C) == [("kubernetes-failed", "c")]
    assert problems("exited", A, C) == [("kubernetes-failed", "a"), ("kubernetes-failed", "c")]


def test_the_summary_has_the_code_and_the_commands_of_the_problem_that_it_repeats() -> None:
    facts = replace(HEALTHY, view=replace(VIEW, reports={A: Report(engine="ready", phase="ready")}), clock="a day off")
    summary = judge(facts.situation, examine(facts))
    assert (summary.check, summary.code, summary.commands) == ("network", "clock-skew", ("timedatectl set-ntp true",))


def test_a_bridge_learns_from_the_nodes_how_many_are_needed() -> None:
    report = Report(message="reworded", needed=5)
    assert largest_needed_to_start(replace(VIEW, reports={A: report}), HEALTHY.spec.rules) == 5
