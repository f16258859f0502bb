"""Reads what a Python file imports and mentions, without running it."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath

OTHER_PROGRAMS = {
    "git",
    "helm",
    "ip",
    "journalctl",
    "k0s",
    "k3s",
    "kubeadm",
    "kubectl",
    "podman",
    "restic",
    "systemctl",
}
"""Programs with subcommands of the same names as those of `kairos`."""

NOT_COMMANDS = {"add_argument", "get", "getattr", "parametrize", "pop", "setattr", "setdefault"}
"""Functions whose string arguments are keys and names."""

_MODULE = re.compile(r"\b(?:kairos_|tests\.)[\w.]+")
_AFTER_KAIROS = re.compile(r"\bkairos ([a-z][\w-]*)")


@dataclass(slots=True)
class Source:
    """The names in a test function or a file, apart from those in comments and docstrings."""

    imports: set[str] = field(default_factory=set)  # `from a import b` gives `a.b`; with modules named in strings
    strings: set[str] = field(default_factory=set)  # with the names of keyword arguments, which may be settings
    commands: set[str] = field(default_factory=set)  # each word that may be a subcommand of `kairos`


def module_name(path: str) -> str:
    """Return the name under which a Python file is imported."""
    name = path.removeprefix("testing/").removesuffix(".py").removesuffix("/__init__")
    return name.replace("/", ".")


def is_test_file(path: str) -> bool:
    """Return True if pytest collects the file."""
    return is_in_tests(path) and PurePosixPath(path).match("test_*.py")


def is_in_tests(path: str) -> bool:
    """Return True for a file in `tests`, or in the tests of a plugin."""
    return re.match(r"(plugins/[^/]+/)?tests/", path) is not None


def read_sources(path: str, text: str | bytes) -> dict[str, Source]:
    """Return the names in each test function under `PATH::NAME`, and those in the rest of the file under `PATH`.

    Raises SyntaxError, ValueError.
    """
    sources = {}
    rest = []
    for statement in ast.parse(text, path).body:
        is_function = isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef)
        if is_function and statement.name.startswith("test") and is_test_file(path):
            sources[f"{path}::{statement.name}"] = _read(path, statement)
        else:
            rest.append(statement)
    return sources | {path: _read(path, ast.Module(rest, []))}


def _read(path: str, tree: ast.AST) -> Source:
    source = Source()
    docstrings: set[ast.AST] = set()
    for node in ast.walk(tree):  # it visits parents first
        match node:
            case ast.Load() | ast.Name() | ast.Attribute():  # most nodes, and each further case takes time
                pass
            case ast.Expr(ast.Constant() as docstring):
                docstrings.add(docstring)
            case ast.Constant(str(string)) if node not in docstrings:
                source.strings.add(string)
                source.commands.update(_AFTER_KAIROS.findall(string))
                source.imports.update(_MODULE.findall(string))
            case ast.keyword(str(name)):
                source.strings.add(name)
            case ast.Import(names):
                source.imports.update(alias.name for alias in names)
            case ast.ImportFrom(_, names):
                source.imports.update(f"{_whole_name(node, path)}.{alias.name}" for alias in names)
            case ast.Call(function, arguments) if _last_name(function) not in NOT_COMMANDS | OTHER_PROGRAMS:
                source.commands.update(_first_words(arguments))
            case ast.List(elements) | ast.Tuple(elements):
                source.commands.update(_first_words(elements))
    return source


def _whole_name(node: ast.ImportFrom, path: str) -> str:
    if not node.level:
        return node.module or ""
    package = module_name(str(PurePosixPath(path).parents[node.level - 1]))
    return f"{package}.{node.module}" if node.module else package


def _last_name(function: ast.expr) -> str:
    return getattr(function, "attr", "") or getattr(function, "id", "")


def _first_words(elements: Sequence[ast.expr]) -> Iterator[str]:
    """Yield the first word of each string in a list of arguments, up to the name of another program."""
    for element in elements:
        start = element.values[0] if isinstance(element, ast.JoinedStr) and element.values else element
        if isinstance(start, ast.Constant) and isinstance(start.value, str):
            word = start.value.partition(" ")[0]
            yield word
            if start.value in OTHER_PROGRAMS:
                return
