"""The plan of a sweep, and the file from which it continues."""

from dataclasses import replace
from pathlib import Path

from kairos_testing.sweep.plan import Fault, Plan, Step, Trial
from kairos_testing.sweep.results import UNDISTURBED, Result, Summary, read_results, summarize

ALL = Plan(results=Path("results"))


def trial(number=0, **changes):
    step = Step(role="master", call="replace", path=f"/file-{number}", site="store.save+2")
    return replace(Trial(operation="grow", step=step, occurrence=1, fault=Fault.POWER_CUT), **changes)


def chosen(plan):
    return {number for number in range(1000) if plan.has(trial(number))}


def test_a_sample_depends_on_its_seed_and_is_part_of_each_larger_one():
    sample = chosen(replace(ALL, percent=10))
    assert 70 < len(sample) < 130
    assert sample < chosen(replace(ALL, percent=20)) < chosen(ALL) == set(range(1000))
    assert sample != chosen(replace(ALL, percent=10, seed=2))


def test_a_plan_leaves_out_other_faults_later_occurrences_and_what_was_played():
    assert not replace(ALL, faults=[Fault.FULL_DISK]).has(trial())
    assert not ALL.has(trial(occurrence=2))
    assert replace(ALL, occurrences=2).has(trial(occurrence=2))
    assert not replace(ALL, passed=[trial().id]).has(trial())
    assert not replace(ALL, played_elsewhere=[(str(trial().step), "power-cut")]).has(trial())


def test_a_trial_that_is_named_is_played_again_and_alone():
    assert chosen(replace(ALL, only=[trial(7).id], passed=[trial(7).id], percent=0)) == {7}


def test_the_summary_counts_a_repaired_failure_as_found_but_not_as_left(tmp_path):
    repaired = Result(id="1", operation="grow", fault="power-cut", step="a", failure="lost")
    results = [
        repaired,
        Result(id="2", operation="grow", fault="full-disk", step="b", failure="stuck"),
        replace(repaired, failure=""),
        Result(id="grow", operation="grow", fault=UNDISTURBED, all_steps=["a", "b"]),
    ]
    file = tmp_path / "results"
    file.write_text("".join(each.encode() for each in results))
    assert list(summarize(read_results(file))) == [Summary("grow", steps=2, struck=1, trials=2, failures=2, left=1)]
