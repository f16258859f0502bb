from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_failover.losses import RECOVERY, NodeView, observe, suspects

from kairos_core import Identity, Member

PEER = Identity(bytes(32)).peer_id
AFTER = 20


def node(name, **fields):
    return NodeView(name=name, is_ready=True, machine=Member(PEER, name=name, **fields))


def dead(name, **fields):
    return node(name, alive=False, **fields)


def test_a_dead_machine_among_three_is_a_suspect():
    assert suspects([node("a"), node("b"), dead("c")]) == {"c"}


def hung(name, **fields):
    return replace(node(name, **fields), is_ready=False)


def test_a_node_that_is_not_ready_is_a_suspect_outside_maintenance_although_its_agent_answers():
    assert suspects([node("a"), node("b"), hung("c", site="shed")]) == {"c"}
    assert suspects([node("a"), node("b"), hung("c", is_in_maintenance=True)]) == set()


def test_only_silent_kubelets_suggest_a_failed_link():
    assert suspects([node("a"), hung("b"), dead("c")]) == set()
    assert suspects([node("a"), replace(hung("b"), reports_failure=True), dead("c")]) == {"b", "c"}


def test_nodes_that_were_lost_earlier_do_not_count():
    earlier = [replace(dead(name), is_tainted=True) for name in "bc"]
    assert suspects([node("a"), *earlier, dead("d")]) == {"b", "c", "d"}


def test_only_nodes_that_became_silent_together_suggest_a_failed_link():
    nodes = [node("a"), dead("b"), dead("c"), dead("d")]
    assert suspects(nodes, {"b": 0, "c": 50, "d": 1000}) == {"d"}
    assert suspects([node("a"), dead("b", site="shed"), dead("c")], {"b": 0, "c": 1000}) == {"c"}


def test_a_machine_in_maintenance_is_no_suspect():
    assert suspects([node("a"), node("b"), dead("c", is_in_maintenance=True)]) == set()


@pytest.mark.parametrize(("alive", "silent", "expected"), [(1, 1, 1), (1, 2, 0), (2, 2, 0), (3, 2, 2), (0, 0, 0)])
def test_several_silent_nodes_must_be_fewer_than_the_others(alive, silent, expected):
    nodes = [*(node(f"a{n}") for n in range(alive)), *(dead(f"d{n}") for n in range(silent))]
    assert len(suspects(nodes)) == expected


@pytest.mark.parametrize("site", ["shed", ""])
def test_a_site_in_which_all_machines_are_silent_has_no_suspects(site):
    home = [node(name, site="home") for name in "abc"]
    assert suspects([*home, dead("d", site=site), dead("e", site=site)]) == set()
    assert suspects([*home, dead("d", site=site), node("e", site=site)]) == {"d"}


def test_a_node_without_a_machine_counts_by_its_condition():
    by_hand = NodeView(name="b", is_ready=True, machine=None)
    assert suspects([node("a"), by_hand, dead("c")]) == {"c"}
    assert suspects([node("a"), replace(by_hand, is_ready=False), dead("c")]) == set()
    assert suspects([node("a"), replace(by_hand, is_ready=False), node("c")]) == {"b"}


def lost_at(readings):
    """Return the time of the reading after which the node is lost, or None."""
    silence = None
    for now, renewal in readings:
        silence = observe(silence, renewal, now, AFTER)
        if silence.seconds >= AFTER:
            return now
    return None


def test_a_node_is_lost_when_its_lease_has_not_changed_for_the_whole_time():
    assert lost_at((now, "1") for now in range(3, 60)) == 23


def test_a_missing_lease_proves_nothing():
    assert lost_at((now, "") for now in range(60)) is None


def test_a_renewal_with_an_earlier_date_counts_too():
    assert lost_at((now, str(1000 - now // 10)) for now in range(300)) is None


def test_a_short_pause_of_the_api_server_does_not_restart_the_count():
    assert lost_at((now, "1") for now in (*range(6), *range(13, 60))) == 25


def test_after_a_long_pause_the_kubelet_gets_time_to_renew_its_lease():
    assert lost_at((now, "1") for now in (*range(20), *range(100, 200))) == 100 + RECOVERY


@given(st.integers(1, 30), st.integers(0, 600), st.integers(0, 7))
def test_a_running_kubelet_is_never_lost_whenever_the_api_server_pauses(start, length, backoff):
    end = start + length
    readings = []
    due = 0
    renewal = 0
    for now in (*range(start), *range(end, end + 60)):
        if due < now == end:  # its request has failed, and it sleeps before the next one
            due = now + backoff
        if now >= due:
            renewal += 1
            due = now + 10
        readings.append((now, str(renewal)))
    assert lost_at(readings) is None
