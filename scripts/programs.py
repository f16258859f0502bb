"""A pytest plugin that gives each test a PATH with only this Python environment and the programs of programs.txt.

So a test that needs a program which ./run does not install fails on every machine, and not only on a new one.
The PATH has a directory of links. Child processes inherit it, and so do the machines of a lab and their services.
"""

from __future__ import annotations

import os
import re
import sysconfig
import tempfile
from collections import defaultdict
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

LIST = Path(__file__).with_suffix(".txt")
SCRIPTS = sysconfig.get_path("scripts")

EVERY_TEST = ("lab", "test")
MARKERS = ("thorough", "vm")
"""A test with one of these markers also gets the group of that name."""

_NOT_FOUND = re.compile(
    r"""
      No\ such\ file\ or\ directory:\ '([\w.+-]+)'                      # Python
    | \ ([\w.+-]+):\ (?:command\ )?not\ found                           # shells and sudo
    | (?:env:|execute|command)\ \W?([\w.+-]+)\W?:\ No\ such\ file       # env, nsenter and timeout
    | "([\w.+-]+)":\ executable\ file\ not\ found                       # Go
    """,
    re.VERBOSE,
)


def read_groups(text: str) -> dict[str, list[str]]:
    """Return the programs that each group of the list puts onto the PATH."""
    groups = defaultdict(list)
    heading = []
    for line in text.splitlines():
        content = line.partition("#")[0]
        if content.startswith("["):
            heading = content.strip("[] ").split()
            continue
        for group in heading:
            groups[group] += [program for program in content.split()[1:] if "/" not in program]
    return dict(groups)


def groups_of(item: pytest.Item) -> tuple[str, ...]:
    """Return the groups whose programs a test may use."""
    return (*EVERY_TEST, *(marker for marker in MARKERS if item.get_closest_marker(marker)))


class DeclaredPrograms:
    """The hooks of the plugin. `directory` gets a subdirectory of links for each group."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._groups = read_groups(LIST.read_text())
        for group in (*EVERY_TEST, *MARKERS):
            _link(self._groups[group], directory / group)

    @pytest.hookimpl(wrapper=True)
    def pytest_collection(self) -> Generator[None, object, object]:
        """Limit the PATH while the test modules are imported."""
        with self._path(EVERY_TEST):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Limit the PATH of a test and of its fixtures."""
        with self._path(groups_of(item)):
            return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        """Add advice to the error of a test, if it names a missing program."""
        if call.excinfo is None:
            return
        error = call.excinfo.value
        text = f"{call.excinfo.exconly()} {getattr(error, 'stderr', '')}"
        for name in sorted({"".join(found) for found in _NOT_FOUND.findall(text)}):
            if not any((self._directory / group / name).exists() for group in groups_of(item)):
                error.add_note(self._advice(name, groups_of(item)))

    def _advice(self, name: str, allowed: tuple[str, ...]) -> str:
        groups = [group for group, programs in self._groups.items() if name in programs]
        if not groups:
            return f"If '{name}' is a program, add it to scripts/programs.txt. Tests find only those that it lists."
        if set(groups).isdisjoint(allowed):
            return f"scripts/programs.txt lists '{name}' only for [{' '.join(groups)}]. Move it to [test]."
        command = "sudo ./run test --thorough" if "thorough" in groups else "sudo ./run test"
        return f"'{name}' is not installed. Install it, or run this test with `{command}`, which does that."

    @contextmanager
    def _path(self, groups: tuple[str, ...]) -> Iterator[None]:
        directories = [SCRIPTS, *(str(self._directory / group) for group in groups)]
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PATH", os.pathsep.join(directories))
            yield


def _link(programs: list[str], directory: Path) -> None:
    """Create a directory with links to those of the programs that are installed."""
    directory.mkdir()
    directory.chmod(0o755)
    for place in (*os.get_exec_path(), "/usr/sbin", "/sbin"):
        for program in programs:
            for found in Path(place).absolute().glob(program):
                link = directory / found.name
                if found.is_file() and os.access(found, os.X_OK) and not link.exists():
                    link.symlink_to(found)


def pytest_configure(config: pytest.Config) -> None:
    """Create the links, outside of pytest's private temporary directory: tests also run programs as other users."""
    temporary = tempfile.TemporaryDirectory(prefix="kairos-programs-")
    config.add_cleanup(temporary.cleanup)
    directory = Path(temporary.name)
    directory.chmod(0o755)
    config.pluginmanager.register(DeclaredPrograms(directory))
