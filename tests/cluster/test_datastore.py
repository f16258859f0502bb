"""The masters' reports decide whether the cluster's data is in an external database."""

from dataclasses import replace

from kairos_core.cluster.datastore import is_external
from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.model import PeerId

FIRST, SECOND, WORKER = (PeerId(bytes([number]) * 32) for number in range(1, 4))
DECISION = Decision("kairos-1", FIRST, "1", ha=(SECOND,), masters=1)
NODES = {peer: NodeEntry(peer, serves="kairos-1") for peer in (FIRST, SECOND)} | {WORKER: NodeEntry(WORKER)}


def view_of(*users, ready=(FIRST, SECOND)):
    reports = {peer: Report(role="master/ha", engine="ready" if peer in ready else "failed") for peer in NODES}
    reports[WORKER] = Report(role="worker", engine="ready")
    return View(WORKER, nodes=NODES, alive=frozenset(NODES), reports=reports, database_users=frozenset(users))


def test_one_ready_master_is_enough():
    assert is_external(view_of(SECOND), DECISION)
    assert not is_external(view_of(), DECISION)


def test_a_worker_cannot_turn_off_the_rules_for_etcd():
    lying = replace(view_of(WORKER), nodes={**NODES, WORKER: NodeEntry(WORKER, serves="kairos-1")})
    assert not is_external(lying, DECISION)


def test_a_failing_master_does_not_outvote_a_ready_one():
    assert not is_external(view_of(SECOND, ready=[FIRST]), DECISION)


def test_the_answer_outlives_the_masters():
    lost = replace(view_of(FIRST), alive=frozenset([WORKER]))
    assert is_external(lost, DECISION)
    restoring = Decision("kairos-1", WORKER, "1", generation=2, continues=Continuation("backup"))
    assert is_external(replace(lost, reports={}), restoring)


def test_without_an_election_the_configured_masters_decide():
    assert is_external(view_of(FIRST), None)
    assert not is_external(view_of(WORKER), None)
