"""`./run test changed` in a small repository: what counts as a change, what it prints, and which tests run."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from changed.work_tree import changed_files, merge_base
from timings import Cost, write_table

pytestmark = pytest.mark.integration

SCRIPTS = Path(__file__).parents[1] / "scripts"

FILES = {
    ".gitignore": "build/\n__pycache__/\n.pytest_cache/\n",
    "pytest.ini": "[pytest]\n",
    "run": f'#!/bin/sh\nshift\nexec {sys.executable} -m pytest -p changed.only -rp "$@"\n',
    "core.py": "",
    "plugins/names/kairos_names/job.py": "",
    "tests/test_mixed.py": "import pytest\n"
    "@pytest.mark.parametrize('n', [1])\ndef test_uses(n): dict(dns=True)\ndef test_uses_not(): pass\n",
    "tests/test_other.py": "def test_other(): pass\n",
}


def git(clone: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *identity, *arguments], cwd=clone, check=True, capture_output=True)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A repository with one commit on main. Its ./run starts pytest."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "run").chmod(0o755)
    git(tmp_path, "init", "--initial-branch=main")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "--message=first")
    return tmp_path


def run(clone: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(SCRIPTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "changed", *arguments]
    return subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True, check=False)


def test_a_change_is_all_that_differs_from_the_merge_base_with_main(clone: Path) -> None:
    git(clone, "branch", "topic")
    (clone / "core.py").write_text("# only on main")
    git(clone, "commit", "--all", "--message=later")
    git(clone, "switch", "topic")
    git(clone, "mv", "tests/test_other.py", "tests/test_renamed.py")
    git(clone, "commit", "--message=rename")
    (clone / "pytest.ini").unlink()
    (clone / "Zoë's notes").touch()
    (clone / "build").mkdir()
    (clone / "build/ignored").touch()
    branch, commit = merge_base(clone, None)
    assert branch == "main"
    assert changed_files(clone, commit) == ["Zoë's notes", "pytest.ini", "tests/test_other.py", "tests/test_renamed.py"]


def test_the_upstream_branch_comes_before_main(clone: Path) -> None:
    git(clone, "switch", "--create", "stable")
    (clone / "core.py").write_text("# on stable")
    git(clone, "commit", "--all", "--message=later")
    git(clone, "switch", "--create", "topic", "--track", "stable")
    assert changed_files(clone, merge_base(clone, None)[1]) == []
    assert changed_files(clone, merge_base(clone, "main")[1]) == ["core.py"]


def test_without_a_change_it_says_so_and_runs_nothing(clone: Path) -> None:
    done = run(clone)
    assert done.returncode == 0
    [line] = done.stdout.splitlines()
    assert line.startswith("nothing has changed since main ")


def test_an_unknown_commit_is_an_error(clone: Path) -> None:
    done = run(clone, "--since", "nowhere")
    assert done.returncode == 2
    assert done.stderr.startswith("cannot tell what has changed: ")
    assert "nowhere" in done.stderr


def test_only_the_selected_tests_run_and_their_failure_is_the_result(clone: Path) -> None:
    (clone / "plugins/names/kairos_names/job.py").unlink()
    (clone / "tests/test_new.py").write_text("def test_new(): assert False\n")
    done = run(clone)
    assert "1 test function in 1 file: name a command or setting of names" in done.stdout
    assert ".ci/run still decides" in done.stdout
    assert "PASSED tests/test_mixed.py::test_uses[1]" in done.stdout
    assert "1 failed, 1 passed, 1 deselected" in done.stdout
    assert done.returncode == 1


def test_a_change_to_the_core_runs_all_tests_with_the_given_arguments(clone: Path) -> None:
    (clone / "core.py").write_text("# changed")
    done = run(clone, "-k", "not other")
    assert "all tests: core.py can affect any of them" in done.stdout
    assert "2 passed, 1 deselected" in done.stdout


def test_a_test_file_that_cannot_be_parsed_selects_all_tests(clone: Path) -> None:
    (clone / "tests/test_other.py").write_text("def (")
    assert "all tests: cannot read a file: invalid syntax (test_other.py" in run(clone, "--list").stdout


def test_the_list_has_the_tests_and_their_share_of_the_recorded_time(clone: Path) -> None:
    times = {"tests/test_mixed.py::test_uses[1]": Cost(30, 10), "tests/test_mixed.py::test_uses_not": Cost(30, 30)}
    write_table(clone / "build/test-times.csv", times)
    done = run(clone, "--list", "--assume", "plugins/names/kairos_names/")
    assert "\n    tests/test_mixed.py::test_uses\n" in done.stdout
    assert "10 s of CPU (25%), 30 s of wall time (50%), longest test 30 s; 1 of 2 tests" in done.stdout
    assert "passed" not in done.stdout


def test_a_shallow_clone_without_the_common_commit_is_told_to_fetch_its_history(
    clone: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    git(clone, "switch", "--create", "topic")
    (clone / "core.py").write_text("# changed")
    git(clone, "commit", "--all", "--message=later")
    shallow = tmp_path_factory.mktemp("shallow")
    git(shallow, "clone", "--depth=1", "--no-single-branch", clone.as_uri(), ".")
    git(shallow, "switch", "--detach")
    assert "there is no common commit (the clone is shallow; git fetch --unshallow" in run(shallow, "--list").stderr
    git(shallow, "fetch", "--unshallow")
    assert changed_files(shallow, merge_base(shallow, None)[1]) == ["core.py"]


def test_names_with_spaces_brackets_and_bytes_of_another_encoding_are_selected(clone: Path) -> None:
    (clone / "tests/test_a [1].py").write_text("def test_uses(): dict(dns=True)\n")
    git(clone, "add", ".")
    git(clone, "commit", "--message=later")
    (clone / "plugins/names/kairos_names/job.py").write_text("# changed")
    (clone / os.fsdecode(b"tests/test_caf\xe9.py")).touch()
    done = run(clone)
    assert "tests/test_caf\\udce9.py" in done.stdout
    assert "PASSED tests/test_a [1].py::test_uses" in done.stdout
    assert done.returncode == 0
