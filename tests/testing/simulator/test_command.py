"""`./run sim`: exit codes, reports, and replaying a failed seed."""

import json
import logging
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from kairos_testing.simulator import Violation, World, scenario
from kairos_testing.simulator.__main__ import main
from kairos_testing.simulator.scenarios import SCENARIOS
from kairos_testing.simulator.trial import play, shares


@pytest.fixture(autouse=True)
def loud_again() -> Iterator[None]:
    """Restore the log level of `kairos_core` for other tests."""
    logger = logging.getLogger("kairos_core")
    level = logger.level
    yield
    logger.setLevel(level)


@pytest.fixture
def broken(monkeypatch: pytest.MonkeyPatch) -> str:
    """Register a scenario that violates an invariant with seed 1."""

    def breaks_at_seed_one(world: World) -> None:
        world.note(None, "something happens")
        if world.random.random() == Random(1).random():
            raise Violation("the promise of this test")

    name = breaks_at_seed_one.__name__
    monkeypatch.setitem(SCENARIOS, name, scenario.Scenario(name, breaks_at_seed_one, ""))
    return name


def test_a_passing_run_exits_with_0_and_writes_a_json_report(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    file = tmp_path / "figures.json"
    assert main(["--scenario", "boot_together", "--seeds", "3", "--jobs", "1", "--json", str(file)]) == 0
    report = json.loads(file.read_text())
    assert (report["seeds"], report["violations"], report["failures"]) == (3, 0, [])
    assert report["scenarios"]["boot_together"]["initialised"] == 3
    assert report["scenarios"]["boot_together"]["datagrams"] > 0
    assert "3 seeds, 0 violations" in capsys.readouterr().out


def test_a_violation_exits_with_1_and_prints_its_replay_command(
    broken: str, tmp_path: Path, capsys: pytest.CaptureFixture
) -> None:
    file = tmp_path / "figures.json"
    assert main(["--scenario", broken, "--seeds", "3", "--jobs", "1", "--json", str(file)]) == 1
    output = capsys.readouterr().out
    assert f"BROKEN in {broken}, seed 1: the promise of this test" in output
    assert f"replay: {sys.executable} -m kairos_testing.simulator --scenario {broken} --seed 1" in output
    assert "something happens" in output
    [failure] = json.loads(file.read_text())["failures"]
    assert (failure["seed"], failure["replay"]) == (
        1,
        f"{sys.executable} -m kairos_testing.simulator --scenario {broken} --seed 1",
    )


def test_a_replay_exits_with_1_for_a_failing_seed_and_0_otherwise(broken: str, capsys: pytest.CaptureFixture) -> None:
    assert main(["--scenario", broken, "--seed", "1"]) == 1
    assert "BROKEN: the promise of this test" in capsys.readouterr().out
    assert main(["--scenario", broken, "--seed", "2"]) == 0


def test_replaying_a_seed_gives_the_same_trace_and_hash_as_the_original_run(capsys: pytest.CaptureFixture) -> None:
    first = play(SCENARIOS["leader_crash"], 3, traces=True)
    assert main(["--scenario", "leader_crash", "--seed", "3"]) == 0
    output = capsys.readouterr().out
    assert "\n".join(first.trace) in output
    assert f"fingerprint {first.fingerprint}" in output


def test_a_seed_without_its_scenario_is_refused(capsys: pytest.CaptureFixture) -> None:
    assert main(["--seed", "1"]) == 2
    assert "--seed needs --scenario" in capsys.readouterr().err


def test_an_exception_in_a_scenario_is_reported_as_a_failure() -> None:
    def divides(world: World) -> None:
        world.now /= 0

    failure = play(scenario.Scenario("divides", divides, ""), 1).failure
    assert failure is not None
    assert "ZeroDivisionError" in failure.reason


def test_slow_scenarios_get_fewer_seeds_but_at_least_one() -> None:
    share = shares([each for each in SCENARIOS.values() if each.is_for_all], 1000)
    assert sum(share.values()) == 1000
    assert share["big_network"] == 1 < share["lossy"]
