"""Finds the tests that use a file, directly or through helpers, fixtures and the test kit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import PurePosixPath

from changed.sources import Source, is_in_tests, is_test_file, module_name

KIT_COMMANDS = {
    "demo": "testing/kairos_testing/demo/command.py",
    "lifecycle": "testing/kairos_testing/lifecycle/__main__.py",
}
"""The parts of the test kit that a test can run without importing them: `kairos demo` and `./run lifecycle`."""


def file_of(unit: str) -> str:
    """Return the path in `PATH` or `PATH::TEST`."""
    return unit.partition("::")[0]


def names_file(source: Source, path: str) -> bool:
    """Return True if one of the strings is the path, or its last parts."""
    parts = path.split("/")
    return any("/".join(parts[start:]) in source.strings for start in range(len(parts)))


class Graph:
    """The test functions and files, called units, and which of them uses which."""

    def __init__(self, sources: Mapping[str, Source]) -> None:
        self.sources = sources
        self._files = {module_name(unit): unit for unit in sources if "::" not in unit}
        self._helpers: dict[str, list[str]] = defaultdict(list)  # by file name
        for path in self._files.values():
            if is_in_tests(path) and not is_test_file(path):
                self._helpers[PurePosixPath(path).name].append(path)
        self._users: dict[str, set[str]] = defaultdict(set)
        for unit in sources:
            for used in self._used_by(unit):
                self._users[used].add(unit)

    def units_where(self, holds: Callable[[Source], bool]) -> set[str]:
        """Return the units whose own text satisfies a condition."""
        return {unit for unit, source in self.sources.items() if holds(source)}

    def importers(self, module: str) -> set[str]:
        """Return the units that import a module, or anything in it. The module need not exist."""
        return self.units_where(lambda source: any(f"{name}.".startswith(f"{module}.") for name in source.imports))

    def tests_using(self, units: Iterable[str]) -> set[str]:
        """Return the test files and test functions among the units, and among all that use one of them."""
        found = set(units)
        pending = list(found)
        while pending:
            new = self._users[pending.pop()] - found
            found |= new
            pending += new
        return {unit for unit in found if unit in self.sources and is_test_file(file_of(unit))}

    def _used_by(self, unit: str) -> Iterator[str]:
        source = self.sources[unit]
        for name in source.imports:
            yield from self._files_of(name)
            if program := self._files.get(f"{name}.__main__"):  # `python -m PACKAGE`
                yield program
        for name in source.strings & self._helpers.keys():  # a script that the test runs
            yield from self._helpers[name]
        if is_in_tests(unit):
            yield from (KIT_COMMANDS[command] for command in source.commands & KIT_COMMANDS.keys())
        if is_test_file(file_of(unit)):
            yield from (str(directory / "conftest.py") for directory in PurePosixPath(file_of(unit)).parents)
            yield file_of(unit)

    def _files_of(self, name: str) -> Iterator[str]:
        """Yield the unit that defines an imported name. For a name that a package only exports, that is its module."""
        module = name
        while module and module not in self._files:
            module = module.rpartition(".")[0]
        if not module:
            return
        path = self._files[module]
        member = name.removeprefix(module)
        exported = [each for each in self.sources[path].imports if member and each.endswith(member) and each != name]
        if path.endswith("/__init__.py") and exported:
            yield from self._files_of(exported[0])
        else:
            yield path
            yield f"{path}::{member.removeprefix('.')}"
