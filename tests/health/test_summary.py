"""How the network does: who answers, and what was found, in; one finding out."""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.summary import LOOK_AT_CABLE, Situation, judge, machine_states
from kairos_core.model import Finding, PeerId, Severity

A, B, C, D, E, LAPTOP = (PeerId(bytes([number]) * 32) for number in range(1, 7))
NAMES = {A: "a", B: "b", C: "c", D: "d", E: "e"}
NODES = {peer: NodeEntry(peer, name) for peer, name in NAMES.items()}
READY = {peer: Report(engine="ready", phase="ready") for peer in NODES}
VIEW = View(me=B, nodes=NODES, alive=frozenset(NODES), reports=READY)
WELL = Situation(VIEW, Decision("kairos-1", A, "1"))


def seen(*alive: PeerId, me: PeerId = B, **changes: object) -> Finding:
    """Return what a machine says that sees these alive."""
    view = replace(VIEW, me=me, alive=frozenset(alive), **changes)
    return judge(replace(WELL, view=view), ())


def test_where_all_answer_and_are_ready_all_is_well_on_a_bridge_too() -> None:
    assert judge(WELL, ()) == Finding("network", Severity.OK, "all 5 machines are ready")
    bridge = {**NODES, LAPTOP: NodeEntry(LAPTOP, "laptop", kind="operator")}
    assert seen(*bridge, me=LAPTOP, nodes=bridge).verdict is Severity.OK


def test_a_silent_machine_is_named() -> None:
    finding = seen(A, B, C, D)
    assert finding.verdict is Severity.WRONG
    assert finding.message == "e does not answer; the other 4 are ready"


def test_how_many_of_the_others_are_ready_is_counted() -> None:
    assert seen(A, B, reports={A: READY[A]}).message.endswith("c, d and e do not answer; 1 of the other 2 is ready")


def test_without_a_master_nothing_new_can_start() -> None:
    assert "a does not answer, so the cluster has no master" in seen(B, C, D, E).message


def test_of_many_that_are_silent_what_they_share_is_looked_at() -> None:
    finding = seen(A)
    assert finding.message.startswith("b, c, d and e do not answer")
    assert "power, a switch" in finding.remedy


def test_who_hears_nobody_is_cut_off_itself() -> None:
    finding = seen(B)
    assert (finding.check, finding.remedy) == ("cable", LOOK_AT_CABLE)
    assert finding.message == "this machine is cut off: none of the 4 others answers"
    assert seen(B, LAPTOP).check == "network", "a bridge hears it"


def test_of_two_machines_the_cable_tells_which_is_cut_off() -> None:
    two = replace(VIEW, nodes={A: NODES[A], B: NODES[B]}, alive=frozenset((B,)))
    assert judge(replace(WELL, view=two), ()).message.startswith("a does not answer")
    unplugged = judge(replace(WELL, view=two, is_linked=False), ())
    assert unplugged.message == "this machine is cut off: a does not answer"


def test_who_has_just_started_blames_nobody() -> None:
    started = replace(WELL, view=replace(VIEW, alive=frozenset((B,))), arriving=frozenset((A, C, D, E)))
    assert judge(started, ()).verdict is not Severity.WRONG


def test_what_else_is_wrong_is_told_with_its_remedy() -> None:
    full = Finding("warnings", Severity.WRONG, "the disk is full", "make room")
    assert judge(WELL, (full,)) == Finding("network", Severity.WRONG, "the disk is full", "make room")
    assert "(and 1 more: kairos doctor)" in judge(WELL, (full, full)).message


def test_a_cause_comes_before_what_may_follow_from_it() -> None:
    tunnel = Finding("VPN tunnel", Severity.WRONG, "the data plane has ended 9 times", "see the log")
    engine = Finding("Kubernetes", Severity.WRONG, "CA certs: timed out", "kairos engine logs")
    assert judge(WELL, (engine, tunnel)).message.startswith(tunnel.message)


def test_a_kubernetes_that_somebody_has_stopped_is_a_note() -> None:
    finding = seen(*NODES, reports={**READY, C: Report(engine="stopped", phase="stopped")})
    assert (finding.verdict, finding.remedy) == (Severity.NOTE, "on c: kairos engine start")


def test_a_machine_that_is_not_ready_yet_is_a_note() -> None:
    finding = seen(*NODES, reports={**READY, C: Report(phase="starting"), D: Report(phase="waiting")})
    assert (finding.verdict, finding.message) == (Severity.NOTE, "c and d are not ready yet")


def test_each_machine_has_a_state_and_one_that_is_cut_off_calls_nobody_silent() -> None:
    reports = {**READY, B: Report(phase="ready"), C: Report(engine="ready", phase="fenced")}
    view = replace(VIEW, alive=frozenset((A, B, C)), reports=reports)
    states = machine_states(replace(WELL, view=view, arriving=frozenset((D,))))
    assert states == {A: "ready", B: "idle", C: "failed", D: "arriving", E: "silent"}
    assert machine_states(Situation(replace(VIEW, alive=frozenset((B,)))))[E] == "unknown"


def test_a_silent_worker_may_be_deleted_unless_its_name_is_hostile_or_that_of_another() -> None:
    def named(name: str) -> Finding:
        nodes = {**NODES, A: NodeEntry(A, "a", node="a"), E: NodeEntry(E, name, node=name)}
        return seen(A, B, C, D, nodes=nodes, reports={**READY, E: Report(role="worker")})

    assert named("e.example.org").remedy.endswith(": kubectl delete node e.example.org")
    assert named("a").message.startswith(f"a ({E.short}) does not answer")
    assert named("e; reboot").message.startswith(f"{E.short} does not answer")
    assert not any("kubectl" in named(name).remedy for name in ("a", "--all", "e; reboot", ""))


def test_machines_without_a_decision_wait_and_do_not_start() -> None:
    assert judge(Situation(replace(VIEW, reports={})), ()).message == "5 machines wait for the vote"
    assert seen(*NODES, reports={}).message == "all 5 machines are starting"
