"""./run: `kairos` behaves as if installed, other commands contact no public host, and `test` selects the tests."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from itertools import combinations
from pathlib import Path

import pytest

from kairos_testing.isolation import ISOLATED

ROOT = Path(__file__).parents[1]

REPORT = """#!/bin/sh
echo "directory=$(pwd -P)"
echo "arguments=$*"
for word; do
    [ "$previous" != -m ] || echo "selection=$word"
    previous=$word
done
env
"""
PREPARED = """
is_prepared() { :; }
need_programs() { export PROGRAMS="${PROGRAMS-} $*"; }
has_program() { :; }
is_root() { [ "${USER-}" = root ]; }
"""

MARKERS = ("integration", "simulation", "system", "smoke")
TESTS = [{"vm"}, *(set(markers) for size in range(len(MARKERS) + 1) for markers in combinations(MARKERS, size))]
"""Tests with each combination of markers."""


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A copy of ./run, with an environment whose programs only report how they were started."""
    clone = tmp_path.resolve() / "clone"
    (clone / "scripts").mkdir(parents=True)
    shutil.copy(ROOT / "run", clone)
    shutil.copy(ROOT / "scripts/programs.txt", clone / "scripts")
    (clone / "scripts/prepare.sh").write_text((ROOT / "scripts/prepare.sh").read_text() + PREPARED)
    (clone / ".venv/bin").mkdir(parents=True)
    for name in ("kairos", "python"):
        (clone / ".venv/bin" / name).write_text(REPORT)
        (clone / ".venv/bin" / name).chmod(0o755)
    return clone


def run(clone: Path, words: str, **variables: str) -> dict[str, str]:
    """Call ./run from the clone's parent, and return what the started program reports."""
    environment = {"PATH": os.environ["PATH"], **variables}
    command = ["clone/run", *words.split()]
    output = subprocess.check_output(command, cwd=clone.parent, env=environment, text=True)
    return dict(line.partition("=")[::2] for line in output.splitlines())


@pytest.mark.parametrize("words", ["kairos vpn peer add phone", "kairos deploy host", "deploy host", "kairos"])
def test_kairos_runs_in_the_callers_directory_with_nothing_turned_off(clone: Path, words: str) -> None:
    seen = run(clone, words)
    assert seen["directory"] == str(clone.parent)
    assert seen["arguments"] == words.removeprefix("kairos").strip()
    assert not seen.keys() & ISOLATED.keys()


def test_kairos_gets_the_switches_that_the_user_has_set(clone: Path) -> None:
    assert run(clone, "kairos status", **ISOLATED).items() >= ISOLATED.items()


def test_a_relative_path_to_the_environment_is_found_from_the_callers_directory(clone: Path) -> None:
    assert run(clone, "kairos status", KAIROS_VENV=".venv")["arguments"] == "status"


@pytest.mark.parametrize("words", ["python", "demo", "sim", "lifecycle", "test unit", "dist"])
def test_development_commands_run_in_the_clone_and_are_isolated(clone: Path, words: str) -> None:
    seen = run(clone, words)
    assert seen["directory"] == str(clone)
    assert seen.items() >= ISOLATED.items()


def selected(clone: Path, words: str, user: str = "root") -> list[set[str]]:
    """Return those of `TESTS` that a command runs. pytest's expressions of markers are valid Python."""
    selection = run(clone, words, USER=user)["selection"]
    return [test for test in TESTS if eval(selection, {name: name in test for name in (*MARKERS, "vm")})]


@pytest.mark.parametrize(("user", "left_out"), [("root", {"vm"}), ("alice", {"vm", "system"})])
def test_ci_runs_each_test_exactly_once(clone: Path, user: str, left_out: set[str]) -> None:
    steps = re.findall(r"^step \./run (test.*)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    ran = [test for step in steps for test in selected(clone, step, user)]
    assert sorted(ran, key=TESTS.index) == [test for test in TESTS if not test & left_out]


@pytest.mark.parametrize("words", ["test", "test -x --tb=short", "test quick -k quorum"])
def test_the_default_is_the_unit_and_smoke_tests_with_a_note_on_the_rest(clone: Path, words: str) -> None:
    assert selected(clone, words) == [test for test in TESTS if not test or "smoke" in test]
    assert "./run test rest" in run(clone, words)["arguments"]


@pytest.mark.parametrize("words", ["tests/cli", "-x tests/test_run.py", "-k quorum", "-kquorum", "--lf", "--only="])
def test_arguments_that_select_tests_choose_among_all_kinds(clone: Path, words: str) -> None:
    assert selected(clone, f"test {words}") == [test for test in TESTS if "vm" not in test]


def test_the_programs_of_thorough_tests_are_installed_only_with_that_option(clone: Path) -> None:
    assert "thorough" in run(clone, "test tests/cli --thorough", USER="root")["PROGRAMS"].split()
    assert "thorough" not in run(clone, "test tests/cli", USER="root")["PROGRAMS"].split()
