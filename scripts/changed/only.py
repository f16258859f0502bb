"""A pytest plugin that runs only the test files and test functions (`PATH::NAME`) that a file lists, one on a line.

With these as arguments, `./run test` would use a single process, and pytest would fail on a deselected one.
"""

from __future__ import annotations

import os
from collections.abc import Container
from pathlib import Path

import pytest

TESTS = pytest.StashKey[set[str]]()
FILES = pytest.StashKey[set[Path]]()


def is_selected(test_id: str, tests: Container[str]) -> bool:
    """Return True if the test's file or function is listed."""
    file, _, name = test_id.partition("::")
    return file in tests or f"{file}::{name.partition('[')[0]}" in tests


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that turns the plugin on."""
    parser.addoption("--only", metavar="FILE", help="run only the tests that this file lists")


def pytest_configure(config: pytest.Config) -> None:
    """Read the list."""
    if file := config.getoption("only"):
        tests = set(os.fsdecode(Path(file).read_bytes()).splitlines())
        config.stash[TESTS] = tests
        config.stash[FILES] = {config.rootpath / test.partition("::")[0] for test in tests}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip importing the test files that have no listed test."""
    if FILES not in config.stash or not collection_path.match("test_*.py"):
        return None
    return None if collection_path in config.stash[FILES] else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the other tests of the imported files."""
    if TESTS not in config.stash:
        return
    tests = config.stash[TESTS]
    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item.nodeid, tests)])
    items[:] = [item for item in items if is_selected(item.nodeid, tests)]
