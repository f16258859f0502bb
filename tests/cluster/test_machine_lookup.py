"""Which machine a name, an id or an address means."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import ControlError, PeerId
from kairos_core.cluster.machine_lookup import MachineNames, find_machine, match_machines

TILL = MachineNames(peer=str(PeerId(b"1" * 32)), name="till", address="10.1.0.1", node="till-a1")
OTHER = MachineNames(peer=str(PeerId(b"2" * 32)), name="till-2", address="10.1.0.10")
IDS = [TILL.peer, TILL.peer[-8:], f"{TILL.peer[-8:].lower()}.kairos"]


def match(text, *machines):
    return match_machines(text, machines, lambda each: each)


@pytest.mark.parametrize("text", [*IDS, "till", "TILL", "till.kairos", "Till.Kairos.", "10.1.0.1", "till-a1"])
def test_a_machine_is_found_by_each_of_its_names(text):
    assert match(text, OTHER, TILL) == [TILL]


@pytest.mark.parametrize("text", ["", ".", ".kairos", "til", "10.1.0", TILL.peer[-7:], "till.example.org"])
def test_a_part_of_a_name_matches_nothing(text):
    assert match(text, TILL, MachineNames(peer=OTHER.peer)) == []


@pytest.mark.parametrize("text", IDS)
def test_nothing_that_a_member_reports_captures_an_id(text):
    victim = replace(TILL, other_cluster="south")
    assert match(text, replace(OTHER, name=text, address=text, node=text, preference=1), victim) == [victim]


def test_a_name_captures_neither_an_address_nor_the_peer_id_of_an_unknown_machine():
    assert match(TILL.address, replace(OTHER, name=TILL.address, preference=1), TILL) == [TILL]
    assert match(TILL.peer, replace(OTHER, name=TILL.peer)) == []


def test_an_ipv6_address_may_be_written_in_any_form():
    assert match("FD00:0::1", replace(TILL, address="fd00::1"))


def test_of_namesakes_the_own_cluster_wins_then_the_spelling_then_the_preference():
    online = replace(OTHER, name="Till", preference=1)
    assert match("Till", replace(online, other_cluster="south"), TILL) == [TILL]
    assert match("till", online, TILL) == [TILL]
    assert match("till.kairos", online, TILL) == [online]


@pytest.mark.parametrize("peer", [OTHER.peer, OTHER.peer[:-8] + TILL.peer[-8:]])
def test_the_error_for_namesakes_lists_ids_that_tell_them_apart(peer):
    machines = [TILL, replace(TILL, peer=peer)]
    with pytest.raises(ControlError, match="2 machines are named 'till'") as caught:
        find_machine("till", machines, lambda each: each)
    ids = str(caught.value).rpartition(": ")[2].split(", ")
    assert {find_machine(text, machines, lambda each: each) for text in ids} == set(machines)


@given(st.text(), st.text())
def test_any_text_gives_a_printable_error_if_it_does_not_mean_one_machine(text, claim):
    twin = replace(TILL, name=claim, address=claim)
    with pytest.raises(ControlError) as caught:
        find_machine(text, [twin, twin], lambda each: each)
    assert str(caught.value).isprintable()
