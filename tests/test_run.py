"""`./run kairos` behaves as an installed `kairos`, and the other commands of ./run contact no public host."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from kairos_testing.isolation import ISOLATED

ROOT = Path(__file__).parents[1]

REPORT = '#!/bin/sh\necho "directory=$(pwd -P)"\necho "arguments=$*"\nenv\n'
PREPARED = "\nis_prepared() { :; }\nneed_programs() { :; }\n"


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
