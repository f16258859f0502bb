"""Finds where a name is defined, and which of Kairos' types its signature has. It only reads the source."""

import ast
from collections.abc import Container, Iterable, Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[1]
PACKAGES = ("kairos_core", "kairos_sdk", "kairos_app")

Name = tuple[str, str]
"""A module, and a name in it."""


def source_of(module: str) -> Path | None:
    path = ROOT.joinpath(*module.split("."))
    candidates = (path / "__init__.pyi", path / "__init__.py", path.with_suffix(".py"))
    return next((each for each in candidates if each.exists()), None)


@cache
def statements(module: str) -> dict[str, ast.stmt]:
    """Return the statement that defines or imports each name of a module."""
    found = {}
    body = ast.parse(source_of(module).read_text()).body
    conditional = [inner for statement in body if isinstance(statement, ast.If) for inner in statement.body]
    for statement in (*conditional, *body):
        match statement:
            case ast.ImportFrom(names=aliases):
                found.update({alias.asname or alias.name: statement for alias in aliases})
            case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                found[name] = statement
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                found[name] = statement
    return found


def definition(module: str, name: str) -> Name | None:
    """Follow imports to the module that defines a name. Return None for a module, or a name that is not Kairos' own."""
    if not module.startswith(PACKAGES):
        return None
    statement = statements(module).get(name)
    if isinstance(statement, ast.ImportFrom):
        [original] = [alias.name for alias in statement.names if name == (alias.asname or alias.name)]
        return definition(statement.module, original)
    return (module, name) if statement else None


def annotations(statement: ast.stmt) -> Iterator[ast.expr | None]:
    """Yield the types that the user of a function, a class or a type alias sees."""
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            yield from (node.annotation for node in ast.walk(statement.args) if isinstance(node, ast.arg))
            yield statement.returns
        case ast.ClassDef():
            for member in filter(is_visible, statement.body):
                yield from annotations(member)
        case ast.AnnAssign():
            yield statement.annotation
        case ast.Assign(value=ast.Subscript() | ast.BinOp(op=ast.BitOr())):
            yield statement.value


def is_visible(member: ast.stmt) -> bool:
    match member:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
            return name == "__init__" or not name.startswith("_")
    return False


def types_in(module: str, name: str) -> set[Name]:
    """Return the definitions of the types in a definition's signature, and of a class' bases."""
    statement = statements(module)[name]
    expressions = filter(None, (*annotations(statement), *getattr(statement, "bases", ())))
    words = {node.id for expression in expressions for node in ast.walk(expression) if isinstance(node, ast.Name)}
    return {found for word in words if not word.startswith("_") and (found := definition(module, word))}


def with_their_types(definitions: Iterable[Name], *, except_for: Container[str] = ()) -> set[Name]:
    """Return definitions, with the types in their signatures, the types in those, and so on."""
    found = set()
    waiting = list(definitions)
    while waiting:
        current = waiting.pop()
        if current not in found and current[1] not in except_for:
            found.add(current)
            waiting += types_in(*current)
    return found
