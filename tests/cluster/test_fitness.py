"""The election prefers the machines that suit a master's role best, and what they say gives them nothing else."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.fitness import Fitness, Hardware, ranked
from kairos_core.cluster.generations.ordered_state import draft_generation
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import NodeEntry, OrderedState, View
from kairos_core.model import PeerId, Role

FIRST, SECOND, THIRD = PEERS = roles.order((PeerId(bytes([n]) * 32) for n in (1, 2, 3)), 1)

PI = Fitness(hardware=Hardware(memory_kb=4 << 20, cores=4, has_unfit_medium=True))
SERVER = Fitness(hardware=Hardware(memory_kb=16 << 20, cores=4))
BROKEN = replace(SERVER, has_obstacle=True)


def view_of(*fitness: Fitness | None, **changes: object) -> View:
    nodes = {peer: NodeEntry(peer, fitness=each) for peer, each in zip(PEERS, fitness, strict=True)}
    return replace(View(FIRST, nodes=nodes, alive=frozenset(PEERS)), **changes)


@pytest.mark.parametrize(
    ("fitness", "candidates"),
    [
        ((PI, PI, PI), [FIRST, SECOND, THIRD]),
        ((PI, PI, SERVER), [THIRD, FIRST, SECOND]),
        ((BROKEN, PI, PI), [SECOND, THIRD]),
        ((BROKEN, BROKEN, BROKEN), []),
        ((replace(SERVER, has_problem=True), PI, PI), [SECOND, THIRD, FIRST]),
        ((PI, None, SERVER), [FIRST, SECOND, THIRD]),  # the order that a node of 0.9.0 computes
        ((BROKEN, None, SERVER), [SECOND, THIRD]),
    ],
)
def test_the_fittest_machine_is_the_first_candidate(fitness: tuple[Fitness, ...], candidates: list[PeerId]) -> None:
    assert roles.initialisers(view_of(*fitness), 1) == candidates


def test_the_role_that_an_administrator_has_set_comes_before_fitness() -> None:
    assert roles.initialisers(view_of(SERVER, BROKEN, PI, overrides={SECOND: Role.MASTER}), 1) == [SECOND]


def test_further_masters_are_the_fittest_and_have_no_obstacle() -> None:
    assert roles.first_ha(view_of(SERVER, PI, SERVER), FIRST, 1, 1) == (THIRD,)
    assert roles.first_ha(view_of(SERVER, BROKEN, PI), FIRST, 2, 1) == (THIRD,)


def test_a_master_keeps_its_position_when_it_gets_an_obstacle() -> None:
    decision = Decision("kairos-1", FIRST, "", (SECOND, THIRD), masters=2)
    assert roles.assignment(view_of(SERVER, BROKEN, PI), decision) == (SECOND, THIRD)


def test_no_machine_gets_the_keys_of_a_signed_generation_by_boasting() -> None:
    def first_master(*fitness: Fitness) -> PeerId:
        draft = draft_generation(view_of(*fitness, mandate=OrderedState()), "kairos-2", None)
        assert draft is not None
        return draft.init

    usual = first_master(PI, PI, PI)
    assert first_master(*(PI if peer == usual else SERVER for peer in PEERS)) == usual
    assert first_master(*(BROKEN if peer == usual else PI for peer in PEERS)) != usual


VALUES = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=3) | st.just([])
FIELDS = st.sampled_from(["memory_kb", "cores", "sync_ms", "has_unfit_medium", "is_too_small", "has_obstacle"])


@given(st.lists(st.dictionaries(FIELDS, VALUES), max_size=5))
def test_every_machine_gets_a_rank_whatever_it_publishes(published: list[dict[str, object]]) -> None:
    decoded = list(map(Fitness.decode, published))
    assert [Fitness.decode(each.encode()) for each in decoded] == decoded
    assert sorted(ranked(dict(enumerate(each.hardware for each in decoded)))) == list(range(len(published)))
