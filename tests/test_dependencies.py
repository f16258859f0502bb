"""Each distribution declares exactly what it imports, so that it can be installed alone."""

from __future__ import annotations

import ast
import re
import sys
import tomllib
from collections.abc import Iterator, Mapping
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from tests.outlines import outline_of

ROOT = Path(__file__).parents[1]
PROJECTS = [ROOT / "pyproject.toml", ROOT / "testing/pyproject.toml", *sorted(ROOT.glob("plugins/*/pyproject.toml"))]

PARTS = {"pydantic-core": "pydantic", "kairos-sdk": "kairos-core", "kairos-app": "kairos-core"}
"""Packages that come with another distribution, which is declared instead."""

OPTIONAL = {
    "kairos-core": {"kairos-testing", "minio"},
    "kairos-testing": {"py-rattler", "anyio", "greenlet", "libtorrent", "kairos-engine-k3s"},
}
"""The dependencies that only one feature needs. test_layers.py says which modules may import them."""

PROGRAMS = {"pip"}
"""The dependencies that run as child processes."""


def normal(name: str) -> str:
    """Return the normalized name of a distribution (PEP 503)."""
    return re.sub(r"[-_.]+", "-", name).lower()


def declared(project: Path) -> set[str]:
    requirements = tomllib.loads(project.read_text())["project"]["dependencies"]
    return {normal(re.split(r"[<>=~!;\[ ]", requirement)[0]) for requirement in requirements}


def name_of(project: Path) -> str:
    return str(tomllib.loads(project.read_text())["project"]["name"])


def modules(package: Path) -> Iterator[str]:
    """Yield the top-level name of each module that a package imports, including inside functions and for typing."""
    for path in package.rglob("*.py"):
        yield from re.findall(r'import_module\(f?"(\w+)\.', path.read_text())  # lazy imports of a submodule
        yield from re.findall(r'import_parts\("(\w+)"', path.read_text())
        for node in outline_of(path).imports:
            if isinstance(node, ast.Import):
                yield from (alias.name.partition(".")[0] for alias in node.names)
            elif node.module and not node.level:
                yield node.module.partition(".")[0]
                if node.module == "kairos_sdk.offsite.store":  # the core leaves its large library to its users
                    yield "minio"


@pytest.fixture(scope="module")
def offered() -> Mapping[str, list[str]]:
    """Return the installed distributions that offer each top-level module."""
    return packages_distributions()


def imported(project: Path, offered: Mapping[str, list[str]]) -> set[str]:
    """Return the distributions that a project imports, except its own packages and the standard library."""
    packages = tomllib.loads(project.read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
    used = {module for package in packages for module in modules(project.parent / package)}
    names = {
        normal(name)
        for module in used - {*packages, *sys.stdlib_module_names}
        for name in offered.get(module) or [module]  # editable installs are missing from this table
    }
    return {PARTS.get(name, name) for name in names}


@pytest.mark.parametrize("project", PROJECTS, ids=name_of)
def test_declared_dependencies_match_the_imports(project: Path, offered: Mapping[str, list[str]]) -> None:
    needed = imported(project, offered) - OPTIONAL.get(name_of(project), set())
    assert needed - declared(project) == set(), f"{project}: imported, and not declared"
    assert declared(project) - needed - PROGRAMS == set(), f"{project}: declared, and not imported"


def test_the_test_kit_needs_no_library_that_the_core_lacks() -> None:
    """Virtual machines get the kit as a copy, without an installer. They do not run the S3 server."""
    assert declared(ROOT / "testing/pyproject.toml") - declared(ROOT / "pyproject.toml") == {"kairos-core", "minio"}
    users = [path.name for path in ROOT.glob("testing/kairos_testing/**/*.py") if "from minio" in path.read_text()]
    assert users == ["seaweedfs.py"]


def test_every_dependency_has_a_minimum_version() -> None:
    for project in PROJECTS:
        for requirement in tomllib.loads(project.read_text())["project"]["dependencies"]:
            assert re.search(r"[>=]=\d", requirement), f"{project}: {requirement} takes any version, however old"
