"""A cluster counts as never ready only while no node has a reason to doubt that."""

from dataclasses import replace

from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Ballots, Continuation, Decision
from kairos_core.cluster.generations.first_start import was_never_ready, with_first_start
from kairos_core.cluster.view import Report, View
from kairos_core.model import PeerId

MASTER, WORKER, OTHER = (PeerId(bytes([n]) * 32) for n in (1, 2, 3))
CLUSTER = Decision("kairos-1", MASTER, "disk")
NEW = DurableState("disk")
DECIDED = replace(NEW, ballots=Ballots(decided=CLUSTER))
WAITING = replace(DECIDED, never_ready=CLUSTER.cluster_id)
VIEW = View(WORKER, claims={MASTER: CLUSTER, WORKER: CLUSTER}, never_ready=frozenset((MASTER, WORKER)))


def test_a_node_waits_from_the_election_until_it_sees_a_ready_master() -> None:
    assert with_first_start(NEW, DECIDED, VIEW) == WAITING
    assert with_first_start(WAITING, WAITING, VIEW) == WAITING
    assert was_never_ready(VIEW, CLUSTER)
    ready = replace(VIEW, reports={MASTER: Report(engine="ready")})
    assert with_first_start(WAITING, WAITING, ready) == DECIDED
    assert not was_never_ready(ready, CLUSTER)


def test_one_witness_of_a_ready_master_convinces_the_others() -> None:
    view = replace(VIEW, claims={**VIEW.claims, OTHER: CLUSTER})
    assert with_first_start(WAITING, WAITING, view) == DECIDED
    assert with_first_start(NEW, DECIDED, view) == DECIDED
    assert not was_never_ready(view, CLUSTER)


def test_missing_information_does_not_make_a_cluster_never_ready() -> None:
    nothing = View(WORKER)
    assert not was_never_ready(nothing, CLUSTER)
    assert with_first_start(DECIDED, DECIDED, nothing) == DECIDED  # as after an upgrade
    assert with_first_start(DurableState.after_loss("disk"), DECIDED, nothing) == DECIDED


def test_a_restored_cluster_has_data() -> None:
    restored = replace(CLUSTER, generation=2, continues=Continuation("backup"))
    assert not with_first_start(WAITING, replace(WAITING, ballots=Ballots(decided=restored)), VIEW).never_ready
    assert not was_never_ready(replace(VIEW, claims=dict.fromkeys(VIEW.claims, restored)), restored)
