"""./run installs the programs of scripts/programs.txt, and tests find no others."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from programs import LIST, read_groups

from kairos_testing.lab import Lab

ROOT = Path(__file__).parents[1]

EXAMPLE = """\
# unlisted
[lab]
shell     sh env
[test bench/one]
tools     common absent # unlisted
-         supplied-v* unsupplied

[thorough]
large     heavy
server    /nowhere/*/server
[vm]
emulator  /*/sh
"""

TESTS = """
import shutil, subprocess, pytest

AT_IMPORT = shutil.which("unlisted")

@pytest.fixture(scope="session")
def in_a_fixture(): return shutil.which("unlisted")

def test_hidden(in_a_fixture): assert (AT_IMPORT, in_a_fixture) == (None, None)

@pytest.mark.thorough
def test_marked(): subprocess.run(["heavy"], check=True)

@pytest.mark.parametrize("name", ["common", "supplied-v1", "unlisted", "heavy", "absent"])
@pytest.mark.parametrize("starter", ["", "sh -c", "env"])
def test_start(starter, name): subprocess.run([*starter.split(), name], check=True, capture_output=True, text=True)
"""


@pytest.fixture
def clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The scripts with the example's list, on a machine that has most of its programs, and one more."""
    (tmp_path / "scripts").mkdir()
    for name in ("programs.py", "prepare.sh"):
        shutil.copy(ROOT / "scripts" / name, tmp_path / "scripts")
    (tmp_path / "scripts/programs.txt").write_text(EXAMPLE)
    (tmp_path / "bin").mkdir()
    for name in ("common", "supplied-v1", "heavy", "unlisted"):
        (tmp_path / "bin" / name).write_text("#!/bin/sh\n")
        (tmp_path / "bin" / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    return tmp_path


def test_a_test_gets_only_the_programs_of_its_groups_and_its_error_says_what_to_do(clone: Path) -> None:
    (clone / "scripts/test_example.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "programs", "--tb=short", "-rN"]
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=clone / "scripts", env=environment, capture_output=True, text=True, check=False)
    assert "9 failed, 8 passed" in done.stdout
    assert done.stdout.count("If 'unlisted' is a program, add it to scripts/programs.txt") == 3
    assert done.stdout.count("lists 'heavy' only for [thorough]") == 3
    assert done.stdout.count("'absent' is not installed") == 3


@pytest.mark.parametrize(
    ("groups", "packages"),
    [("lab vm bench", ""), ("test", "tools"), ("bench/one", "tools"), ("test bench/one thorough", "server tools")],
)
def test_run_installs_the_packages_of_the_missing_programs(clone: Path, groups: str, packages: str) -> None:
    script = f'set -euo pipefail; . scripts/prepare.sh; install_packages() {{ echo "$@"; }}; need_programs {groups}'
    assert subprocess.check_output(["bash", "-c", script], cwd=clone, text=True).strip() == packages


def test_run_installs_every_group() -> None:
    installed = " ".join(re.findall(r"need_programs ([a-z ]+)", (ROOT / "run").read_text())).split()
    benchmarks = {f"bench/{file.stem}" for file in ROOT.glob("bench/*.py")}
    assert read_groups(LIST.read_text()).keys() - benchmarks == set(installed)


def test_no_test_skips_because_a_program_is_missing() -> None:
    skip = re.compile(r"skipif\(\s*(not )?shutil\.which|which\(.*\n\s*pytest\.skip")
    files = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("plugins/*/tests/**/*.py")]
    assert [file for file in files if skip.search(file.read_text())] == []


@pytest.mark.system
async def test_the_users_and_services_of_a_lab_find_only_listed_programs() -> None:
    assert shutil.which("tac", path=os.defpath), "this test needs a program that is installed, but not listed"
    async with Lab(1, systemd=True) as lab:
        [machine] = lab.machines
        check = "command -v cat && ! command -v tac"
        await machine.run("sh", "-c", check)
        await machine.run("setpriv", "--reuid=65534", "sh", "-c", check)
        unit = f"[Service]\nType=oneshot\nExecStart=sh -c '{check}'\n"
        machine.path("/etc/systemd/system/check.service").write_text(unit)
        await machine.run("systemctl", "start", "check")
