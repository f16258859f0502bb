"""Signed generations of several clusters in one network. A stored order may lack `replaces`."""

from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.generations.histories import MAX_CLUSTERS, Histories, Position, SignedGeneration
from kairos_core.cluster.generations.ordered_state import confirming_order, replacing_order
from kairos_core.cluster.view import OrderedState, View
from kairos_core.model import PeerId

A, B, C = (PeerId(bytes([number]) * 32) for number in range(3))


def created(name, generation=1):
    return Decision(name, A, "disk", generation=generation)


def restored(name, generation):
    return replace(created(name, generation), continues=Continuation(f"backup{generation}"))


def signed(*orders):
    """Return the histories of these orders or decisions, signed one after the other."""
    orders = (SignedGeneration(decision=each) if isinstance(each, Decision) else each for each in orders)
    return Histories([replace(each, serial=serial) for serial, each in enumerate(orders)])


def running(histories, ours, *claimed):
    return histories.position(ours, claimed, is_running=True)


def view_in(histories, ours):
    position = running(histories, ours)
    return View(A, generation=ours.generation, mandate=OrderedState(histories=histories), position=position)


@pytest.mark.parametrize(
    "orders",
    [
        [restored("live", 2), restored("live", 3)],
        [restored("live", 5)],
        [created("live"), created("second", 2), restored("second", 3), created("third", 4)],
        [created("second", 2)],
        [SignedGeneration(decision=created("second", 4), replaces=("live",)), restored("second", 5)],
    ],
)
def test_a_machine_that_was_off_follows_its_own_history_to_the_end(orders):
    assert running(signed(*orders), created("live")) == Position(cluster=orders[-1])


@pytest.mark.parametrize(
    ("ours", "orders"),
    [
        (created("live"), [restored("drill", 2)]),
        (created("live"), [created("drill"), restored("drill", 2)]),
        (restored("live", 2), [restored("live", 2), restored("drill", 2)]),
        (restored("live", 2), [restored("drill", 2), created("empty", 3)]),
        (restored("rebuilt", 2), [restored("old", 2), restored("old", 3), restored("rebuilt", 2)]),
        (restored("rebuilt", 2), [restored("old", 2), created("empty", 3), restored("rebuilt", 2)]),
        (created("home"), [SignedGeneration(decision=created("empty", 2), replaces=("shop",))]),
    ],
)
def test_another_history_neither_moves_nor_fences_a_running_cluster(ours, orders):
    histories = signed(*orders)
    position = running(histories, ours)
    assert position.cluster in (None, ours)
    assert position.chosen is None
    assert position.rivals == (histories.orders[histories.last_generation].decision,)


def test_a_cluster_of_an_earlier_generation_is_a_rival_only_while_it_has_machines():
    histories = signed(created("old"), restored("rebuilt", 2))
    assert running(histories, restored("rebuilt", 2)).rivals == ()
    assert running(histories, restored("rebuilt", 2), "old").rivals == (created("old"),)


def test_a_bridge_stays_with_a_signed_cluster_but_not_with_one_that_a_member_has_made_up():
    histories = signed(created("live"), restored("drill", 2))
    assert histories.position(created("live"), ["live"], is_running=False).cluster == created("live")
    assert histories.position(created("false"), ["false"], is_running=False).cluster == restored("drill", 2)


def test_the_confirmation_of_an_election_fences_a_cluster_that_it_does_not_name():
    assert running(signed(created("home")), created("shop")) == Position(chosen=created("home"))


def test_a_cluster_that_is_behind_is_kept_in_a_later_generation_with_its_data_and_current_masters():
    ours = replace(restored("rebuilt", 2), ha=(B,), masters=1)
    old = restored("old", 3)
    view = replace(view_in(signed(old, ours), ours), assignments={("rebuilt", A): (C,)}, epochs={("rebuilt", A): 1})
    order = confirming_order(view, ours, ours, view)
    assert Decision.decode(order.encode()) == replace(ours, generation=4, ha=(C,))
    later = restored("rebuilt", 5)
    assert running(signed(old, ours, order, later), old) == Position(cluster=old, chosen=later)


def test_naming_a_machine_that_has_missed_a_new_generation_does_not_undo_it():
    held = SignedGeneration(decision=created("second", 2), replaces=("first",))
    view = view_in(signed(held), held.decision)
    assert confirming_order(view, held.decision, created("first"), view) == held


def test_a_new_generation_replaces_only_its_own_cluster_and_fences_the_others():
    view = view_in(signed(restored("drill", 2)), created("live"))
    order = replacing_order(view, created("live"), created("new", 3))
    assert (order.replaces, order.fences) == (("live",), ("drill",))


VALUES = st.recursive(st.none() | st.integers() | st.text(max_size=3), st.lists, max_leaves=40)


@given(st.dictionaries(st.sampled_from(["replaces", "fences"]), VALUES))
def test_an_order_is_refused_or_can_be_encoded_again(lists):
    with suppress(ValueError):
        order = SignedGeneration.decode(created("live").encode() | lists, 0)
        assert len(order.fences) <= MAX_CLUSTERS
        assert SignedGeneration.decode(order.encode(), 0) == order
