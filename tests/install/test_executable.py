"""Selection of the executable that the installed service starts."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kairos_app.install.executable import foreign_owner, program_in, running_program
from kairos_core.errors import ServiceError


@pytest.fixture
def venv(tmp_path: Path) -> Path:
    """The bin directory of a venv, with `kairos` in it."""
    programs = tmp_path / "opt/kairos/bin"
    programs.mkdir(parents=True)
    for name in ("kairos", "python"):
        (programs / name).write_text("#!/bin/sh\n")
        (programs / name).chmod(0o755)
    return programs


def test_a_symlink_to_the_executable_resolves_to_the_script_in_its_venv(venv: Path, tmp_path: Path) -> None:
    link = tmp_path / "kairos"
    link.symlink_to(venv / "kairos")
    assert running_program(str(link), "/usr/bin/python3") == (str(venv / "kairos"),)


def test_symlinked_directories_are_not_resolved(venv: Path, tmp_path: Path) -> None:
    (tmp_path / "current").symlink_to(venv.parent)
    called = tmp_path / "current/bin/kairos"
    assert running_program(str(called), "/usr/bin/python3") == (str(called),)


def test_running_as_a_module_finds_the_kairos_script_beside_the_interpreter(venv: Path, tmp_path: Path) -> None:
    module = tmp_path / "kairos_app/cli/__main__.py"
    assert running_program(str(module), str(venv / "python")) == (str(venv / "kairos"),)


def test_the_service_runs_the_python_module_if_no_kairos_script_exists(tmp_path: Path) -> None:
    interpreter = str(tmp_path / "python")
    assert running_program("/x/__main__.py", interpreter) == (
        interpreter,
        "-Pc",
        "from kairos_app.cli import main; main()",
    )


@pytest.mark.parametrize("is_released", [False, True])
def test_a_stored_command_starts_kairos(is_released: bool) -> None:
    _, *today = running_program("-c", "/nonexistent/python")
    words = ("-P", "-m", "kairos_core.cli") if is_released else today
    assert subprocess.check_output([sys.executable, *words, "--version"], text=True).startswith("kairos, version")


def test_the_executable_path_is_translated_to_the_path_inside_an_image(venv: Path, tmp_path: Path) -> None:
    inside = ("/opt/kairos/bin/kairos",)
    assert program_in(tmp_path, (str(venv / "kairos"),)) == inside
    assert program_in(tmp_path, inside) == inside
    assert program_in(Path("/"), (str(venv / "kairos"),)) == (str(venv / "kairos"),)


def test_an_image_without_the_executable_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ServiceError, match="does not contain /usr/bin/kairos"):
        program_in(tmp_path, ("/usr/bin/kairos",))


def test_an_executable_that_non_root_users_can_modify_is_reported(venv: Path) -> None:
    if os.geteuid() != 0:
        assert foreign_owner(str(venv / "kairos")) == str(venv / "kairos")
        return
    assert foreign_owner(str(venv / "kairos")) is None
    venv.chmod(0o777)
    assert foreign_owner(str(venv / "kairos")) == str(venv)
