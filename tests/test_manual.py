"""The manual is organized by task, and its site gets every page (scripts/manual.py)."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
HOOKS = runpy.run_path(str(ROOT / "scripts/manual.py"))


def menu_pages(*sections: str) -> list[str]:
    """Return the paths of the pages in the given sections of the site's menu, or in all sections."""
    menu = HOOKS["navigation"]((ROOT / "docs/README.md").read_text())
    lists = [pages for section in menu for title, pages in section.items() if not sections or title in sections]
    return [path for pages in lists if isinstance(pages, list) for page in pages for path in page.values()]


def test_the_site_menu_lists_every_how_to_page() -> None:
    pages = {str(page.relative_to(ROOT)) for page in ROOT.glob("docs/how-to/*.md")}
    assert pages - set(menu_pages()) == set(), "add these pages to a list in docs/README.md"


@pytest.mark.parametrize(
    ("section", "page", "command"),
    [
        ("Everyday tasks", "add-a-machine", "kairos deploy"),
        ("Everyday tasks", "add-a-machine", "kairos node remove"),
        ("Everyday tasks", "upgrade", "kairos upgrade"),
        ("Everyday tasks", "upgrade", "kairos apply"),
        ("Everyday tasks", "read-status", "kairos logs"),
        ("Everyday tasks", "notifications", "kairos metrics"),
        ("Backups", "lost-master", "kairos restore"),
        ("Security", "team", "kairos get-kubeconfig --user"),
    ],
)
def test_a_common_task_has_its_command_right_below_a_heading(section: str, page: str, command: str) -> None:
    path = f"docs/how-to/{page}.md"
    assert path in menu_pages(section)
    first_blocks = re.findall(r"^##? .+\n\n```sh\n([^`]+)```", (ROOT / path).read_text(), re.MULTILINE)
    assert command in "".join(first_blocks)


def test_the_site_includes_linked_files_outside_docs_but_none_outside_the_repository(tmp_path: Path) -> None:
    root = tmp_path / "repository"
    files = {
        "README.md": "[manual](docs/page.md#top) [web](https://example.org/a.md) [outside](../private.md)",
        "docs/page.md": "[home](../README.md) [plugin](../plugin/README.md) [missing](missing.md)",
        "docs/unlinked.md": "",
        "plugin/README.md": "![picture](picture.png)",
        "plugin/picture.png": "",
        "../private.md": "",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    assert HOOKS["linked_files"](root) == {"README.md", "docs/page.md", "plugin/README.md", "plugin/picture.png"}


def test_the_glossary_defines_every_term_that_the_readme_or_the_overview_introduces() -> None:
    section = (ROOT / "README.md").read_text().partition("\n## How it works")[2].partition("\n## ")[0]
    overview = (ROOT / "docs/explanation/overview.md").read_text()
    introduced = {" ".join(term.split()) for term in re.findall(r"\*\*(.+?)\*\*", section + overview, re.DOTALL)}
    singular = {re.sub(r"ies$", "y", term).removesuffix("s") for term in introduced}
    glossary = (ROOT / "docs/reference/glossary.md").read_text().partition("\n## Older names")[0]
    defined = set(re.findall(r"^\| ([^|,]+)[^|]* \|", glossary, re.MULTILINE))
    assert "agent" in singular
    assert singular - defined == set(), "add these terms to docs/reference/glossary.md"


def test_the_readme_starts_with_the_way_without_ssh_and_then_has_deploy_and_the_demo() -> None:
    one_file, deploy, develop, *_ = re.findall(r"```sh\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    steps = (r"\. scripts/", "kairos init .*--installer", "sudo sh", "kairos get-kubeconfig", "kubectl get nodes")
    assert re.fullmatch("".join(rf"{step}.*\n" for step in steps), one_file)
    assert re.fullmatch(r"kairos deploy .*\nkubectl get nodes\n", deploy)
    assert re.fullmatch(r"\./run demo .*\n\./run test .*\n", develop)
