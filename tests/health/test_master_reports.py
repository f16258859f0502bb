"""The health checks that need a master's knowledge: deleted Nodes, and the number of etcd members."""

from dataclasses import replace

import pytest

from kairos_app.health.etcd_latency import examine_etcd_size
from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.master_reports import DeletedNodes, MasterReport, examine_cordons
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId, Role, Severity

A, B, C = (PeerId(bytes([number]) * 32) for number in range(1, 4))
NODES = {peer: NodeEntry(peer, name, node=name) for peer, name in ((A, "a"), (B, "b"), (C, "C"))}
VIEW = View(A, nodes=NODES, alive=frozenset((A, B)), reports=dict.fromkeys(NODES, Report(role="worker")))
FIRST = Decision("kairos-1", A, "1")
RESTORED = replace(FIRST, generation=2, continues=Continuation("backup"))
WITH_NODE = ("a", "b", "c")
WITHOUT_NODE = ("a", "b")


def online(engine: str, role: str = "worker", phase: str = "") -> View:
    """Return the view while C is online, and knows of the restore."""
    reports = {**VIEW.reports, C: Report(role=role, engine=engine, phase=phase)}
    return replace(VIEW, alive=frozenset(NODES), reports=reports, claims={C: RESTORED})


def offline(view: View) -> View:
    return replace(view, alive=VIEW.alive)


def test_a_machine_counts_as_deleted_only_if_it_is_offline_and_its_node_has_disappeared() -> None:
    nodes = DeletedNodes()
    assert nodes.find(VIEW, WITH_NODE) == set()
    assert nodes.find(VIEW, ("a",)) == {C}
    assert nodes.find(replace(VIEW, reports={C: Report(role="none")}), ("a",)) == set()


def test_a_machine_that_has_died_before_it_had_a_node_does_not_count_as_deleted() -> None:
    assert DeletedNodes().find(VIEW, WITHOUT_NODE, FIRST) == set()


def test_a_machine_that_was_ready_has_had_a_node_unless_there_was_a_restore() -> None:
    view = offline(online("ready"))
    assert DeletedNodes().find(view, WITHOUT_NODE, FIRST) == {C}
    assert DeletedNodes().find(view, (*WITHOUT_NODE, "renamed"), FIRST) == set()
    assert DeletedNodes().find(view, WITHOUT_NODE, RESTORED) == set()


def test_a_machine_that_has_just_become_ready_may_be_newer_than_the_list() -> None:
    nodes = DeletedNodes()
    nodes.find(online("starting"), WITHOUT_NODE, FIRST)
    found = [nodes.find(offline(online("ready")), WITHOUT_NODE, FIRST) for _ in range(5)]
    assert found == [set(), set(), set(), set(), {C}]


def test_a_machine_that_the_backup_lacks_does_not_count_as_deleted() -> None:
    nodes = DeletedNodes()
    nodes.find(VIEW, WITH_NODE, FIRST)
    assert nodes.find(VIEW, WITHOUT_NODE, RESTORED) == set()


@pytest.mark.parametrize(
    ("view", "deleted"),
    [
        pytest.param(replace(offline(online("ready")), claims={}), set(), id="off during the restore"),
        pytest.param(online("failed"), set(), id="refused by Kubernetes"),
        pytest.param(online("ready", phase="waiting"), set(), id="still in the cluster from before"),
        pytest.param(online("ready"), {C}, id="its own Node"),
    ],
)
def test_the_deletion_of_a_restored_node_counts_only_if_the_machine_has_used_it(view: View, deleted: set) -> None:
    nodes = DeletedNodes()
    nodes.find(view, WITH_NODE, RESTORED)
    assert nodes.find(offline(view), WITHOUT_NODE, RESTORED) == deleted


@pytest.mark.parametrize(("engine", "deleted"), [("failed", {C}), ("starting", set())])
def test_a_deletion_counts_until_the_machine_starts_kubernetes_again(engine: str, deleted: set) -> None:
    nodes = DeletedNodes()
    nodes.find(online("ready"), WITH_NODE, FIRST)
    nodes.find(online(engine), WITHOUT_NODE, FIRST)
    assert nodes.find(offline(online(engine)), WITHOUT_NODE, FIRST) == deleted


def test_a_restore_removes_a_lost_master_but_not_one_that_restarts_after_it_has_handed_over() -> None:
    former = {**NODES, C: replace(NODES[C], serves=FIRST.cluster_id)}
    restarting = replace(offline(online("stopped", "master")), nodes=former)
    assert DeletedNodes().find(restarting, WITHOUT_NODE, RESTORED) == set()
    assert DeletedNodes().find(replace(restarting, claims={}), WITHOUT_NODE, RESTORED) == {C}


def test_with_unknown_node_names_a_node_counts_as_deleted_only_if_it_was_seen_before() -> None:
    nodes = DeletedNodes()
    assert nodes.find(VIEW, ("a", "b", "other")) == set()
    nodes.find(VIEW, ("a", "b", "c", "other"))
    assert nodes.find(VIEW, ("a", "b", "other")) == {C}
    assert DeletedNodes({C}).find(VIEW, ("a", "b", "other")) == {C}, "after a restart"


def test_a_master_report_round_trips_through_its_encoding() -> None:
    report = MasterReport(deleted=frozenset((B, C)), has_external_datastore=True)
    assert MasterReport.decode(report.encode()) == report
    assert MasterReport().encode() is None


@pytest.mark.parametrize("content", [None, [], {"deleted": 5}, {"deleted": [5, "x", {}], "external_datastore": "y"}])
def test_a_malformed_master_report_is_ignored(content: object) -> None:
    assert MasterReport.decode(content) == MasterReport()


def test_two_etcd_members_raise_a_warning_but_one_or_three_do_not() -> None:
    view = replace(VIEW, alive=frozenset(NODES), reports={C: Report(role="worker")})
    one, two, three = (
        list(examine_etcd_size(Situation(view, Decision("kairos-1", A, "1", ha=ha, masters=len(ha)))))
        for ha in ((), (B,), (B, C))
    )
    assert one == three == []
    assert two[0].message.startswith("etcd has two members, a and b")
    assert two[0].commands == ("kairos cluster grow --masters 3",)


@pytest.mark.parametrize(
    ("changes", "commands"),
    [
        ({"reports": {}}, ("kairos cluster grow --masters 3", "kairos role set b worker")),
        ({"overrides": {C: Role.WORKER}}, ("kairos role set C master/ha",)),
    ],
    ids=["no worker", "its role is set"],
)
def test_two_etcd_members_get_other_advice_if_no_worker_can_be_added(changes: dict, commands: tuple) -> None:
    view = replace(VIEW, alive=frozenset(NODES), reports={C: Report(role="worker")})
    [finding] = examine_etcd_size(Situation(replace(view, **changes), Decision("kairos-1", A, "1", ha=(B,), masters=1)))
    assert finding.commands == commands


def test_a_stale_cordon_reaches_the_status_with_commands_that_end_it() -> None:
    report = MasterReport.decode(MasterReport(stale_cordons=frozenset({"two"})).encode())
    [finding] = examine_cordons(report)
    assert (finding.code, finding.subject, finding.verdict) == ("stale-cordon", "two", Severity.WRONG)
    assert finding.commands == ("kubectl uncordon two", "kubectl delete node two")


@pytest.mark.parametrize("names", [5, "two", [5, {}, "x; reboot", ""]])
def test_a_malformed_list_of_stale_cordons_is_ignored(names: object) -> None:
    assert MasterReport.decode({"stale_cordons": names}) == MasterReport()


def test_expired_machines_need_a_valid_peer_id_and_a_safe_name() -> None:
    report = MasterReport(expired={C: "c"})
    assert MasterReport.decode(report.encode()) == report
    assert MasterReport.decode({"expired": {str(A): "a; reboot", str(B): 7, "nobody": "d", str(C): "c"}}) == report
    assert MasterReport.decode({"expired": [str(C)]}) == MasterReport()
