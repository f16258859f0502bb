"""Third parties' imports keep working: the public names of the core, and the kit as `kairos_core.testing`."""

from __future__ import annotations

import inspect
import subprocess
import sys
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import pytest

import kairos_core

PATHS = Path(__file__).with_name("old_paths.txt").read_text().split()
NAMES = Path(__file__).with_name("public_names.txt").read_text().split()


def python(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-W", "error", *words], capture_output=True, text=True, check=False)


def test_every_name_from_earlier_releases_is_still_public() -> None:
    assert set(NAMES) <= set(kairos_core.__all__)
    assert [name for name in NAMES if not hasattr(kairos_core, name)] == []


def test_released_positional_arguments_keep_their_order() -> None:
    """A new argument goes last, or is keyword-only."""
    for name, *released in map(
        str.split, Path(__file__).with_name("positional_arguments.txt").read_text().splitlines()
    ):
        parameters = inspect.signature(attrgetter(name)(kairos_core)).parameters.values()
        positional = [
            each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD and each.name != "self"
        ]
        assert positional[: len(released)] == released, name


def test_old_import_paths_are_aliases_of_the_test_kit_modules() -> None:
    for path in PATHS:
        module = import_module(path)
        assert module.__spec__.name.startswith("kairos_testing"), path
        assert module is import_module(module.__spec__.name), path


def test_old_import_paths_work_before_the_test_kit_is_imported() -> None:
    """An import binds a submodule in its package, where it would replace a function of the same name."""
    done = python(
        "-c",
        "import kairos_core.testing.lab.site, importlib, sys\n"
        "from kairos_core.testing import ports\n"
        "assert ports is sys.modules['kairos_testing.ports']\n"
        "assert kairos_core.testing.lab.site is sys.modules['kairos_testing.lab.site']\n"
        "for path in sys.argv[1:]:\n"
        "    package = vars(importlib.import_module(path.rpartition('.')[0]))\n"
        "    before = dict(package)\n"
        "    importlib.import_module(path)\n"
        "    assert all(package[name] is before[name] for name in before), path\n",
        *PATHS,
    )
    assert done.returncode == 0, done.stderr


def test_importing_an_unknown_kit_module_raises_module_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"kairos_core\.testing\.lab\.owl"):
        import_module("kairos_core.testing.lab.owl")


@pytest.mark.parametrize(
    ("program", "word", "answer"),
    [
        ("simulator", "--help", "--scenario"),
        ("k3s", "--version", "stand-in"),
        ("k0s", "version", "stand-in"),
        ("lab.port_control", "--help", "usage:"),
    ],
)
def test_the_old_module_paths_can_still_be_run_as_python_modules(program: str, word: str, answer: str) -> None:
    done = python("-m", f"kairos_core.testing.{program}", word)
    assert (done.returncode, done.stderr) == (0, "")
    assert answer in done.stdout
