"""MkDocs hooks that build the manual's site with the layout of the repository.

Each page keeps its path, so one relative link works both on a code host and in the site, even if it leaves docs/.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mkdocs.config.defaults import MkDocsConfig
    from mkdocs.structure.files import Files
    from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
HOME = "README.md"
INDEX = "docs/README.md"


def resolve(page: str, target: str) -> str:
    """Return the repository path of a link's target, given the page that contains the link."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


def linked_files(root: Path) -> set[str]:
    """Return the README and every file in the repository that a reader can reach from it by links."""
    found = {HOME}
    unread = [HOME]
    while unread:
        page = unread.pop()
        for target in re.findall(r"\]\(([^)\s#:]+)[)#]", (root / page).read_text()):
            path = resolve(page, target)
            if path not in found and not path.startswith(("../", "/")) and (root / path).is_file():
                found.add(path)
                if path.endswith(".md"):
                    unread.append(path)
    return found


def navigation(index: str) -> list[dict[str, object]]:
    """Return a menu section for each heading of the index that is followed by a list of links to pages."""
    menu: list[dict[str, object]] = [{"Overview": HOME}, {"Tasks and troubleshooting": INDEX}]
    for section in index.split("\n## ")[1:]:
        title, _, body = section.partition("\n")
        links = re.findall(r"^- \[(.+?)\]\(([^)#]+\.md)\)", body, flags=re.MULTILINE)
        if links:
            menu.append({title: [{text: resolve(INDEX, target)} for text, target in links]})
    return menu


def on_config(config: MkDocsConfig) -> None:
    """Set the site's menu from docs/README.md."""
    config.nav = navigation((ROOT / INDEX).read_text())


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replace the contents of docs/ with all linked files, at their repository paths. The theme's files stay."""
    from mkdocs.structure.files import File, Files

    theme = [file for file in files if file.src_dir != config.docs_dir]
    linked = [File(path, str(ROOT), config.site_dir, config.use_directory_urls) for path in sorted(linked_files(ROOT))]
    return Files([*theme, *linked])


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Rank the how-to pages above the other pages in search results."""
    if page.file.src_uri.startswith("docs/how-to/"):
        page.meta["search"] = {"boost": 3}
    return markdown
