from kairos_notify.decisions import Update
from kairos_notify.pace import BURST, NEWS_PACE, SLOW_PACE, Pace
from kairos_notify.problems import OFFLINE, Problem
from kairos_notify.records import Told


def opening(code, peer=""):
    return Update(opened=(Told(Problem(code=code, peer=peer)),))


def test_the_flood_of_a_worker_hardly_delays_other_problems():
    pace = Pace()
    for number in range(BURST):
        update = opening(f"invented-{number}", "worker")
        assert pace.allows_at(update, []) < 0
        pace.note(update, [], 0.0)
    assert pace.allows_at(opening("another", "worker"), []) == SLOW_PACE
    assert pace.allows_at(opening(OFFLINE, "worker"), []) < 0
    assert pace.allows_at(opening("etcd-full"), []) == NEWS_PACE
    pace.note(opening("etcd-full"), [], 0.0)
    assert pace.allows_at(opening("etcd-full"), []) == SLOW_PACE
