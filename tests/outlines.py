"""The docstring and the imports of each source file. Many tests check them, and parsing all files takes seconds."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple


class Outline(NamedTuple):
    """`imports` includes those inside functions, and those for type checking."""

    docstring: str | None
    imports: tuple[ast.Import | ast.ImportFrom, ...]


@cache
def outline_of(path: Path) -> Outline:
    tree = ast.parse(path.read_text())
    return Outline(ast.get_docstring(tree), tuple(_imports_in(tree)))


def _imports_in(parent: ast.AST) -> Iterator[ast.Import | ast.ImportFrom]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield node
        elif not isinstance(node, ast.expr):  # most nodes are in expressions, which cannot contain a statement
            yield from _imports_in(node)
