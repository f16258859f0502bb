"""The event history that is derived from successive views of the cluster."""

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.events import MAX_EVENTS, History
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId

A, B = PeerId(b"a" * 32), PeerId(b"b" * 32)
NODES = {A: NodeEntry(A, "a"), B: NodeEntry(B, "b")}
DECIDED, READY = Decision("c1", A, "1"), {B: Report("worker", "ready")}
ALONE = Situation(View(A, nodes={A: NODES[A]}, alive=frozenset((A,))))
MET = Situation(View(A, nodes=NODES, alive=frozenset(NODES), reports={B: Report()}))
WELL = Situation(View(A, nodes=NODES, alive=frozenset(NODES), reports=READY), DECIDED)
SILENT = Situation(View(A, nodes=NODES, alive=frozenset((A,)), reports=READY), DECIDED)


def after(*situations: Situation) -> History:
    history = History()
    for second, situation in enumerate(situations):
        history.note(situation, second)
    return history


def test_the_events_of_a_machine_are_recorded_in_order() -> None:
    assert [(each.at, each.message) for each in after(ALONE, MET, WELL, WELL, SILENT, WELL, ALONE).events] == [
        (1, "b is online"),
        (2, "a is the first master of cluster c1"),
        (2, "b is a worker"),
        (2, "b runs Kubernetes"),
        (4, "b does not answer"),
        (5, "b answers again"),
        (6, "b has left"),
    ]


def test_the_outage_start_time_is_set_only_during_an_observed_outage() -> None:
    assert after(WELL, SILENT, SILENT).silent_since == {B: 1}
    for story in ((ALONE, SILENT), (WELL, SILENT, WELL), (WELL, SILENT, ALONE)):
        assert after(*story).silent_since == {}


def test_the_history_is_bounded_for_a_flapping_machine() -> None:
    assert len(after(*[WELL, SILENT] * MAX_EVENTS).events) == MAX_EVENTS
