"""The lifecycle test's sequences, and how a failing one is shrunk."""

from itertools import product

import pytest
from click.testing import CliRunner

from kairos_testing.lifecycle import Move, Result, generate
from kairos_testing.lifecycle.__main__ import main
from kairos_testing.lifecycle.faults import BETWEEN, DURING, LASTING
from kairos_testing.lifecycle.lasting_faults import OVERLAPPING
from kairos_testing.lifecycle.runner import shrink
from kairos_testing.lifecycle.sequence import pairs_of, without
from kairos_testing.lifecycle.steps import STEPS

SEEDS = [generate(seed, 12) for seed in range(1, 154)]


def test_153_seeds_of_twelve_steps_make_every_step_follow_every_step():
    assert {sum(move.name in STEPS for move in moves) for moves in SEEDS} == {12}
    assert set().union(*map(pairs_of, SEEDS)) == set(product(STEPS, STEPS))


def test_153_seeds_have_every_fault_and_disturb_every_step():
    moves = [move for moves in SEEDS for move in moves]
    assert {move.name for move in moves} == {*STEPS, *BETWEEN}
    assert {move.fault for move in moves} == {"", *DURING, *OVERLAPPING}
    assert {move.name for move in moves if move.fault in DURING} == set(STEPS)


def test_each_seed_has_one_lasting_fault():
    assert {sum(move.name in LASTING for move in moves) for moves in SEEDS} == {1}


def test_15_seeds_have_every_pair_of_overlapping_faults():
    pairs = {(move.name, move.fault) for moves in SEEDS[:15] for move in moves if move.name in LASTING}
    assert pairs == set(product(LASTING, OVERLAPPING))


def test_a_seed_always_has_the_same_moves_and_they_can_be_read_back():
    assert generate(7, 12) == SEEDS[6]
    assert [Move.parse(str(move)) for move in SEEDS[6]] == SEEDS[6]


def test_a_fault_that_is_left_out_strikes_neither_between_nor_during_steps():
    assert without([Move("partition"), Move("add", 1, "partition")], ["partition"]) == [Move("add", 1)]


@pytest.mark.parametrize(
    ("options", "said", "played"),
    [
        ([], "Leaving out suspend, which needs virtual time.", "1: add:0 backup-test:0"),
        (["--virtual"], "Leaving out backup-test, which needs a real lab.", "1: add:0+suspend"),
    ],
)
def test_a_move_that_the_lab_cannot_play_is_named_and_left_out(options, said, played):
    first, second = (
        CliRunner().invoke(main, [*options, "--list", "--play", "add+suspend backup-test"]).output.splitlines()
    )
    assert first.startswith(said)
    assert second == played


@pytest.mark.parametrize("text", ["dance", "add+long-absence"])
def test_an_unknown_move_is_refused_with_the_known_ones(text):
    with pytest.raises(ValueError, match=r"Use one of: .*power-cut"):
        Move.parse(text)


async def test_shrinking_keeps_only_the_moves_and_faults_that_a_failure_needs():
    needed = [Move("apply", 1, "partition"), Move("move-master", 2)]
    moves = [
        Move("add"),
        Move("rotate"),
        needed[0],
        Move("power-cut"),
        Move("write"),
        Move("move-master", 2, "lost-disk"),
    ]

    async def play(moves):
        if moves[0].name == "write":  # another failure, which must not replace the first
            return Result(seed=1, played=moves[:1], failure="another")
        return Result(seed=1, played=moves, failure="lost" if needed[0] in moves else "")

    assert (await shrink(await play(moves), play)).played == needed
