"""A MkDocs hook that checks the page of findings against the declared kinds, and adds their delays to its rows."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
PAGE = "docs/reference/findings.md"

Keywords = dict[str, str]


def declared_kinds() -> dict[str, Keywords]:
    """Return the source of each kind's keywords, by its code. Raises ValueError if two declarations disagree."""
    kinds: dict[str, Keywords] = {}
    for path in (*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")):
        source = path.read_text()
        for node in ast.walk(ast.parse(source)) if "FindingKind(" in source else ():
            match node:
                case ast.Call(func=ast.Name("FindingKind"), args=[ast.Constant(str(code))]):
                    keywords = {str(each.arg): ast.unparse(each.value) for each in node.keywords}
                    if kinds.setdefault(code, keywords) != keywords:
                        raise ValueError(f"{path} declares the kind {code} differently from another module")
    return kinds


def with_kinds(markdown: str, kinds: dict[str, Keywords]) -> str:
    """Add to each code's row how its notification differs from the default. Raises ValueError if a row is missing."""
    for code, keywords in kinds.items():
        row = re.compile(rf"^(\| `{code}` \|.*) \|$", re.MULTILINE)
        markdown, count = row.subn(rf"\g<1>{_remark(keywords)} |", markdown)
        if count != 1:
            raise ValueError(f"{PAGE} has {count} rows for the kind {code}, and needs one")
    return markdown


def _remark(keywords: Keywords) -> str:
    parts = []
    if "delay" in keywords:
        parts.append(f"after {float(keywords['delay']) / 60:g} min")
    if keywords.get("notifies_as_note") == "True":
        parts.append("even for a note")
    return f". A notification is sent {', '.join(parts)}" if parts else ""


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Complete the page of findings."""
    return with_kinds(markdown, declared_kinds()) if page.file.src_uri == PAGE else markdown
