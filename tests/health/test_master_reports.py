"""The health checks that need a master's knowledge: deleted Nodes, and the number of etcd members."""

from dataclasses import replace

import pytest

from kairos_app.health.etcd_latency import examine_etcd_size
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.master_reports import DeletedNodes, MasterReport
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId

A, B, C = (PeerId(bytes([number]) * 32) for number in range(1, 4))
NODES = {peer: NodeEntry(peer, name, node=name) for peer, name in ((A, "a"), (B, "b"), (C, "C"))}
VIEW = View(A, nodes=NODES, alive=frozenset((A, B)), reports=dict.fromkeys(NODES, Report(role="worker")))


def test_a_machine_counts_as_deleted_only_if_offline_and_without_a_kubernetes_node() -> None:
    assert DeletedNodes().find(VIEW, ("a", "b", "c")) == set()
    assert DeletedNodes().find(VIEW, ("a",)) == {C}
    assert DeletedNodes().find(replace(VIEW, reports={C: Report(role="none")}), ("a",)) == set()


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
    assert two[0].remedy.endswith("kairos role set C master/ha")
