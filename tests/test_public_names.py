"""A name is public if the manual, an example or a template shows it, or if the signature of such a name needs it."""

import ast
import re
import runpy
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

from tests.signatures import PACKAGES, Name, definition, source_of, statements, with_their_types

ROOT = Path(__file__).parents[1]

PAGES_FOR_AUTHORS = [
    ROOT / "docs/how-to/write-a-plugin.md",
    *(ROOT / f"docs/reference/{name}.md" for name in ("plugins", "jobs-and-routes", "engines", "services")),
]

OPAQUE = {
    *("Caller", "Change", "CloudConfig", "DesiredState", "DiscoveryResources", "Event", "InterruptionError"),
    *("OrderBook", "OrderPreview", "PortReadiness", "SecretVersionSigner"),
}
"""Internal types in public signatures. A plugin never creates one or looks inside it."""


def read_names(text: str) -> set[Name]:
    return {tuple(line.split(":")) for line in text.splitlines() if not line.startswith("#")}


RELEASED = read_names((ROOT / "tests/released/documented_names.txt").read_text())


@cache
def public() -> set[Name]:
    return read_names(runpy.run_path(str(ROOT / "scripts/reference.py"))["public_names"]())


def definitions(names: set[Name]) -> set[Name]:
    return {found for name in names if (found := definition(*name))}


def code_in(page: Path) -> list[str]:
    """Return a page's Python blocks, its code spans, and the arguments of its generated parts."""
    parts = re.findall(r"```python(.*?)```|```.*?```|`([^`\n]+)`|<!-- generated:(.*?)-->", page.read_text(), re.DOTALL)
    return ["".join(part) for part in parts]


def shown_words() -> set[str]:
    projects = [*ROOT.glob("examples/**/*.py"), *ROOT.glob("kairos_app/cli/templates/*")]
    texts = [*(file.read_text() for file in projects), *(code for page in PAGES_FOR_AUTHORS for code in code_in(page))]
    return set(re.findall(r"\w+", " ".join(texts)))


@pytest.mark.parametrize("module", sorted({module for module, _ in RELEASED}))
def test_what_a_release_has_documented_can_be_imported_from_the_same_module(module: str) -> None:
    found = import_module(module)
    assert [name for home, name in RELEASED if home == module and not hasattr(found, name)] == []


def test_what_a_release_has_documented_stays_public() -> None:
    assert {name for name in RELEASED if name[0].startswith(PACKAGES)} - public() == set()


def test_each_public_name_is_shown_or_is_in_the_signature_of_one_that_is() -> None:
    words = shown_words()
    shown = definitions({name for name in public() if name in RELEASED or name[1] in words})
    unneeded = definitions(public()) - with_their_types(shown, except_for=OPAQUE)
    assert unneeded == set(), "take these out of __all__: official plugins can import them anyway"


def test_each_class_in_a_public_signature_is_public() -> None:
    known = definitions(public())
    needed = with_their_types(known, except_for=OPAQUE) - known
    assert {(module, name) for module, name in needed if isinstance(statements(module)[name], ast.ClassDef)} == set()


@pytest.mark.parametrize("page", PAGES_FOR_AUTHORS, ids=lambda page: page.name)
def test_a_name_that_a_page_shows_with_its_module_is_public_there(page: Path) -> None:
    shown = set()
    for line in page.read_text().splitlines():
        for path in re.findall(r"\bkairos_(?:core|sdk|app)(?:\.\w+)+", line):
            if source_of(path):
                defined = {name for name in statements(path) if definition(path, name) == (path, name)}
                shown |= {(path, name) for name in defined.intersection(re.findall(r"`(\w+)[`(]", line))}
            else:
                shown.add(tuple(path.rsplit(".", 1)))
    assert shown - public() == set()


@cache
def internal_names() -> set[str]:
    """Return the names of the classes and functions that are neither public, nor hooks, nor members of public ones."""
    sources = (path.read_text() for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    defined = {name for text in sources for name in re.findall(r"^(?:class|def|async def) (\w+)", text, re.MULTILINE)}
    nodes = (node for module, name in definitions(public()) for node in ast.walk(statements(module)[name]))
    members = {getattr(node, key, None) for node in nodes for key in ("name", "arg", "id")}
    return defined - members - {name for _, name in public()} - set(statements("kairos_core.hookspecs"))


@pytest.mark.parametrize("page", PAGES_FOR_AUTHORS, ids=lambda page: page.name)
def test_a_page_for_authors_shows_no_internal_name(page: Path) -> None:
    shown = set(re.findall(r"`(?:await )?([a-z]+_\w+|[A-Z][a-z]+[A-Z]\w+)[`(]", page.read_text()))  # of several words
    assert shown & internal_names() == set()


@pytest.mark.parametrize("page", PAGES_FOR_AUTHORS, ids=lambda page: page.name)
def test_a_page_for_authors_links_to_the_import_paths(page: Path) -> None:
    assert "public-modules.md" in page.read_text()
