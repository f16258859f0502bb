"""The network summary for given sets of live machines and findings."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kairos_app.health.summary import LOOK_AT_CABLE, LOOK_AT_POWER, judge, judge_from_bridge, left_out, machine_states
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.situation import Situation
from kairos_core.model import Cause, Command, Finding, FindingKind, PeerId, Severity

A, B, C, D, E, LAPTOP = (PeerId(bytes([number]) * 32) for number in range(1, 7))
NAMES = {A: "a", B: "b", C: "c", D: "d", E: "e"}
NODES = {peer: NodeEntry(peer, name) for peer, name in NAMES.items()}
READY = {peer: Report(engine="ready", phase="ready") for peer in NODES}
VIEW = View(me=B, nodes=NODES, alive=frozenset(NODES), reports=READY)
HEALTHY = Situation(VIEW, Decision("kairos-1", A, "1"))


def seen(*alive: PeerId, me: PeerId = B, **changes: object) -> Finding:
    """Return the summary on a machine that sees these peers as alive."""
    view = replace(VIEW, me=me, alive=frozenset(alive), **changes)
    return judge(replace(HEALTHY, view=view), ())


def test_the_summary_is_healthy_on_every_member_when_all_nodes_are_ready() -> None:
    assert judge(HEALTHY, ()) == Finding("network", Severity.OK, "all 5 machines are ready")
    bridge = {**NODES, LAPTOP: NodeEntry(LAPTOP, "laptop", kind="operator")}
    assert seen(*bridge, me=LAPTOP, nodes=bridge).verdict is Severity.OK


def test_the_summary_names_an_unresponsive_machine() -> None:
    finding = seen(A, B, C, D)
    assert finding.verdict is Severity.WRONG
    assert finding.message == "e does not answer; the other 4 are ready"


def test_the_summary_counts_the_remaining_ready_machines() -> None:
    assert seen(A, B, reports={A: READY[A]}).message.endswith("c, d and e do not answer; 1 of the other 2 is ready")


def test_the_summary_reports_a_cluster_without_a_live_master() -> None:
    assert "a does not answer, so the cluster has no master" in seen(B, C, D, E).message


def test_the_summary_suggests_checking_shared_infrastructure_if_many_machines_are_down() -> None:
    finding = seen(A)
    assert finding.message.startswith("b, c, d and e do not answer")
    assert "power, a switch" in finding.remedy


@pytest.mark.parametrize(("me", "message"), [(B, "no other machine answers"), (LAPTOP, "no machine answers")])
def test_a_machine_with_a_link_does_not_call_itself_cut_off_after_a_power_cut(me: PeerId, message: str) -> None:
    finding = judge(replace(HEALTHY, view=replace(VIEW, me=me, alive=frozenset((me,)))), ())
    assert (finding.code, finding.message, finding.remedy) == ("cut-off", message, LOOK_AT_POWER)


def test_a_machine_without_a_link_reports_itself_as_cut_off() -> None:
    finding = judge(replace(HEALTHY, view=replace(VIEW, alive=frozenset((B,))), is_linked=False), ())
    assert (finding.check, finding.remedy) == ("cable", LOOK_AT_CABLE)
    assert finding.message == "this machine is cut off from the network: none of the 4 others answers"
    assert seen(B, LAPTOP).check == "network", "it still reaches a bridge"


def test_with_two_machines_the_link_state_shows_which_one_is_disconnected() -> None:
    two = replace(VIEW, nodes={A: NODES[A], B: NODES[B]}, alive=frozenset((B,)))
    assert judge(replace(HEALTHY, view=two), ()).message.startswith("a does not answer")
    unplugged = judge(replace(HEALTHY, view=two, is_linked=False), ())
    assert unplugged.message == "this machine is cut off from the network: a does not answer"


def test_a_machine_that_has_just_started_reports_no_peer_as_unresponsive() -> None:
    started = replace(HEALTHY, view=replace(VIEW, alive=frozenset((B,))), arriving=frozenset((A, C, D, E)))
    assert judge(started, ()).verdict is not Severity.WRONG


def test_a_new_bridge_reports_a_problem_until_a_machine_of_its_cluster_answers() -> None:
    empty = Situation(View(me=LAPTOP, nodes={}, alive=frozenset((LAPTOP,))))
    told_by_another_cluster = Situation(replace(empty.view, nodes=NODES), arriving=frozenset(NODES))
    for situation in (empty, told_by_another_cluster):
        finding = judge_from_bridge(situation, ())
        assert (finding.verdict, finding.message) == (Severity.WRONG, "no machine answers")
    assert judge_from_bridge(HEALTHY, ()) == judge(HEALTHY, ())


def test_the_summary_shows_a_failed_doctor_check_with_its_fix() -> None:
    full = Finding("warnings", Severity.WRONG, "the disk is full", "make room")
    assert judge(HEALTHY, (full,)) == Finding("network", Severity.WRONG, "the disk is full", "make room")
    assert "(and 1 more: kairos doctor)" in judge(HEALTHY, (full, full)).message


def test_the_summary_reports_the_root_cause_instead_of_the_kubernetes_failure() -> None:
    tunnel = Finding("VPN tunnel", Severity.WRONG, "the data plane has ended 9 times", "see the log")
    kind = FindingKind("kubernetes-failed", cause=Cause.ANY_PROBLEM)
    engine = Finding("Kubernetes", Severity.WRONG, "CA certs: timed out", "kairos engine logs", kind=kind)
    assert judge(HEALTHY, (engine, tunnel)).message.startswith(tunnel.message)


def test_a_manually_stopped_kubernetes_is_reported_as_a_note() -> None:
    finding = seen(*NODES, reports={**READY, C: Report(engine="stopped", phase="stopped")})
    assert (finding.verdict, finding.remedy) == (Severity.NOTE, "on c: kairos engine start")


def test_a_machine_that_is_still_starting_is_reported_as_a_note() -> None:
    finding = seen(*NODES, reports={**READY, C: Report(phase="starting"), D: Report(phase="waiting")})
    assert (finding.verdict, finding.message) == (Severity.NOTE, "c and d are not ready yet")


def test_a_disconnected_node_reports_the_state_of_other_machines_as_unknown() -> None:
    reports = {**READY, B: Report(phase="ready"), C: Report(engine="ready", phase="fenced")}
    view = replace(VIEW, alive=frozenset((A, B, C)), reports=reports)
    states = machine_states(replace(HEALTHY, view=view, arriving=frozenset((D,))))
    assert states == {A: "ready", B: "idle", C: "failed", D: "arriving", E: "silent"}
    assert machine_states(Situation(replace(VIEW, alive=frozenset((B,)))))[E] == "unknown"


@pytest.mark.parametrize("maintenance", ["", "planned"])
def test_a_new_namesake_of_a_dead_worker_is_advised_as_its_replacement(maintenance: str) -> None:
    dead = NodeEntry(E, "e", node="e", maintenance=maintenance)
    nodes = {**NODES, D: NodeEntry(D, "e", node=f"e-{D.short.lower()}"), E: dead}
    remedy = seen(A, B, C, D, nodes=nodes).remedy
    assert remedy.endswith(f"ends in {D.short}: kairos node replace {E.short} --with {D.short}")


@pytest.mark.parametrize("role", ["worker", "none", "master/ha", ""])
@pytest.mark.parametrize("is_restarting", [False, True])
def test_a_machine_that_is_lost_in_any_step_of_a_change_can_be_removed(role: str, is_restarting: bool) -> None:
    nodes = {**NODES, E: replace(NODES[E], maintenance="planned" if is_restarting else "")}
    summary = seen(A, B, C, D, nodes=nodes, reports={**READY, E: Report(role=role)})
    assert summary.commands == ("kairos node remove e",)


def test_the_advice_to_remove_a_dead_worker_uses_its_name_only_if_that_is_safe_and_unique() -> None:
    def named(name: str) -> Finding:
        nodes = {**NODES, A: NodeEntry(A, "a", node="a"), E: NodeEntry(E, name, node=name)}
        return seen(A, B, C, D, nodes=nodes, reports={**READY, E: Report(role="worker")})

    assert named("e.example.org").remedy.endswith(": kairos node remove e.example.org")
    assert named("Pi").remedy.endswith(": kairos node remove Pi")
    assert named("a").message.startswith(f"a ({E.short}) does not answer")
    assert named("e; reboot").message.startswith(f"{E.short} does not answer")
    assert all(named(name).remedy.endswith(f"remove {E.short}") for name in ("a", "--all", "e; reboot", ""))


def test_the_summary_changes_from_waiting_to_starting_after_the_election() -> None:
    assert judge(Situation(replace(VIEW, reports={})), ()).message == "5 machines are waiting for the election"
    assert seen(*NODES, reports={}).message == "all 5 machines are starting"


STOPPED = Report(engine="stopped", phase="stopped")


def test_stopped_and_leaving_machines_do_not_count_as_ready() -> None:
    reports = {**READY, C: STOPPED, D: Report(engine="ready", phase="leaving")}
    assert seen(A, B, C, D, reports=reports).message == "e does not answer; 2 of the other 4 are ready"
    assert seen(*NODES, reports={**reports, C: READY[C]}).message == "d is leaving"
    assert seen(A, B, C, D, reports={**READY, C: STOPPED}).message == "e does not answer; 3 of the other 4 are ready"


def test_no_worker_counts_as_ready_while_no_master_is_available() -> None:
    views = (
        replace(VIEW, alive=frozenset((B, C, D, E))),
        replace(VIEW, reports={**READY, A: STOPPED}),
        replace(VIEW, reports={**READY, A: Report(engine="starting", phase="starting")}),
    )
    for view in views:
        it = replace(HEALTHY, view=view)
        assert {state for peer, state in machine_states(it).items() if peer != A} == {"no-master"}
        assert "so the cluster has no master" in judge(it, ()).message


def test_a_worker_is_not_starting_while_its_master_is_down() -> None:
    starting = Report(role="worker", engine="starting", phase="starting")
    reports = {**READY, B: starting}
    for view, state in (
        (replace(VIEW, reports=reports, alive=frozenset((B, C, D, E))), "no-master"),
        (replace(VIEW, reports={**reports, A: STOPPED}), "no-master"),
        (replace(VIEW, reports={**reports, A: replace(starting, role="master")}), "starting"),
        (replace(VIEW, reports=reports), "starting"),
    ):
        assert machine_states(replace(HEALTHY, view=view))[B] == state


def test_manually_configured_workers_need_a_live_master_only_if_a_master_is_known() -> None:
    view = replace(VIEW, alive=frozenset((B, C, D, E)))
    assert machine_states(Situation(view))[B] == "ready"
    assert machine_states(Situation(replace(view, reports={**READY, A: Report(role="master")})))[B] == "no-master"


def test_a_replaced_master_that_is_offline_is_not_reported_unless_it_became_a_worker() -> None:
    place = ("kairos-1", B)
    view = replace(
        VIEW, alive=frozenset((B, C, D, E)), assignments={place: (B, C, D)}, epochs={place: 1}, expelled={place: (A,)}
    )
    it = Situation(view, Decision("kairos-1", A, "1", ha=(B, C), masters=2))
    assert (judge(it, ()).message, machine_states(it)[A]) == ("all 4 machines are ready", "removed")
    returned = replace(it, view=replace(view, reports={**READY, A: Report(role="worker")}))
    assert judge(returned, ()).message.startswith("a does not answer")


def test_the_summary_ignores_a_deleted_node_only_if_it_is_an_offline_worker() -> None:
    it = replace(HEALTHY, view=replace(VIEW, alive=frozenset((A, B, C, D))), deleted=frozenset((A, D, E)))
    assert judge(it, ()).message == "all 4 machines are ready"
    assert judge(replace(it, view=replace(VIEW, alive=frozenset((B, C, D)))), ()).message.startswith("a does not")


def test_a_planned_restart_is_not_reported_as_a_lost_machine() -> None:
    for peer in (A, E):
        nodes = {**NODES, peer: replace(NODES[peer], maintenance="planned")}
        finding = seen(*(NODES.keys() - {peer}), nodes=nodes)
        assert finding.message == f"{NAMES[peer]} does not answer during a planned restart"
        assert finding.remedy.startswith("wait")
    assert "planned" not in seen(A, B, C, nodes=nodes).message


def test_a_master_that_may_never_end_its_planned_restart_has_the_advice_for_a_lost_one() -> None:
    nodes = {**NODES, A: replace(NODES[A], maintenance="planned")}
    it = replace(HEALTHY, view=replace(VIEW, nodes=nodes, alive=VIEW.alive - {A}))
    kind = FindingKind("first-master-offline", cause=Cause.OFFLINE_MASTER)
    offline = Finding("first master", Severity.WRONG, "a does not answer", Command("kairos restore"), kind=kind)
    assert judge(it, [offline]).remedy == "wait a few minutes. If there is still no answer, kairos restore"


def test_an_offline_worker_does_not_hide_another_problem() -> None:
    halted, note = Finding("rollout", Severity.WRONG, "it has halted"), Finding("backup", Severity.NOTE, "no copy")
    for offline, expected in ((E, [halted]), (A, []), (None, [])):  # without a master, that is all that counts
        situation = replace(HEALTHY, view=replace(VIEW, alive=VIEW.alive - {offline}))
        assert left_out(situation, (halted, note)) == expected


def test_the_advice_about_an_offline_worker_is_not_that_for_a_missing_master() -> None:
    missing = Finding("further masters", Severity.NOTE, "1 of 2 additional masters are assigned", "start more nodes")
    situation = replace(HEALTHY, view=replace(VIEW, alive=VIEW.alive - {E}))
    assert judge(situation, (missing,)).remedy.startswith("check that it is running")


def test_an_application_that_is_down_changes_neither_the_summary_nor_the_warnings() -> None:
    outage = Finding("outages", Severity.WRONG, "shop.kairos is down", code="application-outage", subject="shop.kairos")
    assert judge(HEALTHY, (outage,)).verdict is Severity.OK
    assert left_out(replace(HEALTHY, view=replace(VIEW, alive=frozenset((A, B, C, D)))), (outage,)) == []


def test_a_machine_whose_entries_have_expired_is_still_expected() -> None:
    nodes = {peer: node for peer, node in NODES.items() if peer != E}
    it = replace(HEALTHY, view=replace(VIEW, nodes=nodes, alive=frozenset(nodes)), expired={E: "e"})
    assert machine_states(it)[E] == "silent"
    assert judge(it, ()).message == "e does not answer; the other 4 are ready"
    assert judge(it, ()).commands == ("kairos node remove e",)


def without_master(report: Report, *findings: Finding, alive: frozenset[PeerId] = frozenset(NODES)) -> Finding:
    return judge(replace(HEALTHY, view=replace(VIEW, alive=alive, reports={**READY, A: report})), findings)


LATE = Finding("volumes", Severity.WRONG, "a volume has no backup", "kubectl", code="volume-backup-late", subject="db")


def test_a_missing_master_comes_before_any_other_problem() -> None:
    stopped = without_master(STOPPED, LATE)
    assert stopped.message.startswith("Kubernetes was stopped on a, so the cluster has no master")
    assert stopped.message.endswith("(and 1 more: kairos doctor)")
    assert (stopped.verdict, stopped.commands) == (Severity.WRONG, ("kairos engine start",))
    starting = without_master(Report(engine="starting", phase="starting"), LATE)
    assert starting.message.startswith("a is not ready yet, so the cluster has no master")


def test_a_missing_master_comes_before_an_offline_worker() -> None:
    summary = without_master(STOPPED, alive=frozenset((A, B, C, D)))
    assert summary.message.startswith("Kubernetes was stopped on a, so the cluster has no master")
    assert (summary.verdict, summary.message.endswith("; e does not answer")) == (Severity.WRONG, True)


def test_the_failure_of_the_only_master_is_named_with_its_effect() -> None:
    kind = FindingKind("kubernetes-failed", cause=Cause.ANY_PROBLEM)
    failure = Finding("other nodes", Severity.WRONG, "a: k3s has exited", "kairos doctor a", kind=kind, subject="a")
    summary = without_master(Report(engine="failed", phase="failed"), LATE, failure)
    assert summary.message == "a: k3s has exited; the cluster has no master (and 1 more: kairos doctor)"
    assert summary.remedy == "kairos doctor a"
