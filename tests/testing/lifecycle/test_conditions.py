"""How a life names or draws its conditions."""

from contextlib import nullcontext
from itertools import combinations

import pytest
from click.testing import CliRunner

from kairos_testing.lifecycle import Move, Result
from kairos_testing.lifecycle.__main__ import main
from kairos_testing.lifecycle.conditions import CONDITIONS, draw_conditions

SEEDS = range(1, 20_001)


def listed(*words):
    result = CliRunner().invoke(main, ["--virtual", "--list", "--play", "add:1", *words])
    assert result.exit_code == 0, result.output
    return result.output.splitlines()


def test_seeds_draw_every_possible_combination_and_a_new_condition_changes_no_other(monkeypatch):
    before = [draw_conditions(seed) for seed in SEEDS]
    monkeypatch.setitem(CONDITIONS, "new", nullcontext)
    after = [draw_conditions(seed) for seed in SEEDS]
    assert [[name for name in names if name != "new"] for names in after] == before
    every = {each for size in range(len(CONDITIONS) + 1) for each in combinations(CONDITIONS, size)}
    possible = {each for each in every if "adopted" not in each or {"database", "three-masters"}.isdisjoint(each)}
    assert set(map(tuple, after)) == possible


def test_a_life_has_the_conditions_that_it_names_or_draws_and_none_by_default():
    small = next(seed for seed in SEEDS if draw_conditions(seed) == ["small"])
    plain = next(seed for seed in SEEDS if not draw_conditions(seed))
    seeds = f"--seeds={small},{plain}"
    assert listed(seeds) == [f"{small}: add:1", f"{plain}: add:1"]
    assert listed(seeds, "--draw-conditions") == [f"{small} small: add:1", f"{plain}: add:1"]
    assert listed(seeds, "--draw-conditions", "--condition=small") == [f"{small} small: add:1", f"{plain} small: add:1"]


def test_a_seed_draws_no_condition_that_is_impossible_in_its_life():
    adopted = next(seed for seed in SEEDS if draw_conditions(seed) == ["adopted"])
    database = next(seed for seed in SEEDS if draw_conditions(seed) == ["database"])
    assert listed(f"--seeds={adopted}", "--draw-conditions", "--condition=database") == [f"{adopted} database: add:1"]
    assert listed(f"--seeds={database}", "--draw-conditions", "--condition=adopted") == [f"{database} adopted: add:1"]
    real = CliRunner().invoke(main, ["--list", "--play=add:1", f"--seeds={adopted}", "--draw-conditions"])
    assert real.output == f"{adopted}: add:1\n"


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--virtual", "--condition=database"], "external database"),
        (["--virtual", "--condition=three-masters"], "the seed chooses the masters"),
        ([], "needs virtual time"),
    ],
)
def test_an_impossible_condition_is_refused(words, reason):
    result = CliRunner().invoke(main, ["--list", "--condition=adopted", *words])
    assert result.exit_code == 2
    assert reason in result.output


def test_a_failure_names_its_conditions_for_the_next_run():
    failed = Result(seed=7, played=[Move("add", 1)], failure="lost", options="--virtual ", conditions=["small"])
    assert failed.describe().endswith("To play it again: --virtual --condition small --seeds 7 --play 'add:1'")


def test_ageing_refuses_conditions():
    result = CliRunner().invoke(main, ["--virtual", "--years=2", "--condition=small"])
    assert result.exit_code == 2
    assert "--years has no conditions" in result.output
