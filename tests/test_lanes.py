"""`scripts/lanes.py`, which distributes the tests of `./run test` to two groups of workers, called lanes."""

from __future__ import annotations

import getpass
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

SCRIPTS = Path(__file__).parents[1] / "scripts"
LANES = ("--dist=load", "--tx=popen//lane=system", "--tx=popen//lane=cpu")
MARKERS = "[pytest]\nmarkers =\n    system\n    simulation\n"


def run(directory: Path, source: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run the tests of a module in lanes, with neither plugins nor options of this run.

    Without `--basetemp`, pytest ends by deleting the temporary files of earlier runs, which can take minutes.
    """
    (directory / "pytest.ini").write_text(MARKERS)
    (directory / "test_module.py").write_text(f"import pytest\n{source}")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(SCRIPTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-p", "lanes", "--basetemp=tmp", *LANES, *options]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)


def test_each_test_runs_once_in_the_right_group_of_test_workers(tmp_path: Path) -> None:
    done = run(
        tmp_path,
        """
@pytest.mark.system
@pytest.mark.parametrize("n", range(5))
def test_system(n, request): assert request.config.workerinput["lane"] == "system"

@pytest.mark.parametrize("n", range(4))
def test_unit(n, request): assert request.config.workerinput["lane"] == "cpu"
""",
    )
    assert "9 passed" in done.stdout, done.stdout
    assert done.returncode == 0


def test_a_worker_group_without_tests_does_not_fail_the_run(tmp_path: Path) -> None:
    done = run(tmp_path, "def test_unit(): pass")
    assert "1 passed" in done.stdout, done.stdout
    assert done.returncode == 0


def test_the_temporary_files_of_earlier_runs_are_left_alone(tmp_path, monkeypatch):
    runs = tmp_path / f"pytest-of-{getpass.getuser()}"
    earlier = {runs / f"pytest-{number}" for number in range(3)}
    for directory in earlier:
        directory.mkdir(parents=True)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    assert run(tmp_path, "def test_unit(): pass").returncode == 0
    assert set(runs.iterdir()) == earlier


def test_a_failure_prints_the_command_that_reruns_the_test(tmp_path: Path) -> None:
    done = run(tmp_path, "def test_one(): assert False\ndef test_other(): pass")
    assert "\n./run test 'test_module.py::test_one'\n" in done.stdout, done.stdout
    assert "test_other'" not in done.stdout
    assert done.returncode == 1


def test_the_command_that_reruns_a_test_of_a_thorough_run_has_that_option(tmp_path: Path) -> None:
    option = "def pytest_addoption(parser): parser.addoption('--thorough', action='store_true')"
    (tmp_path / "conftest.py").write_text(option)
    done = run(tmp_path, "def test_one(): assert False", "--thorough")
    assert "\n./run test 'test_module.py::test_one' --thorough\n" in done.stdout, done.stdout


def test_a_failure_is_printed_before_the_remaining_tests_end(tmp_path: Path) -> None:
    done = run(tmp_path, "def test_one(): raise OSError('disk full')\ndef test_other(): pass")
    progress, end, _ = done.stdout.partition("[100%]")
    assert end, done.stdout
    assert "\ntest_module.py::test_one failed:\n" in progress
    assert "OSError: disk full" in progress


def test_a_long_error_is_printed_with_its_beginning_and_its_end(tmp_path: Path) -> None:
    done = run(tmp_path, "def test_one(): raise OSError('\\n'.join(f'step {n}.' for n in range(100)))")
    progress, _, summary = done.stdout.partition("= FAILURES =")
    assert [n for n in (0, 50, 99) if f"step {n}." in progress] == [0, 99]
    assert "step 50." in summary


def test_a_crashed_worker_fails_only_its_current_test(tmp_path: Path) -> None:
    done = run(
        tmp_path,
        """
@pytest.mark.system
@pytest.mark.parametrize("n", range(6))
def test_system(n):
    if n == 0: __import__("os")._exit(3)
""",
    )
    assert "1 failed, 5 passed" in done.stdout, done.stdout
