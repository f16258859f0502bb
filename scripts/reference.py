"""An MkDocs hook that fills the reference pages with text from the code, so that each fact is written only once.

A line such as `<!-- generated: classes Engine Datastore -->` calls one of the `GENERATORS` with these arguments.

Run as a program, it writes tests/public_names.txt. That is checked in, so that a review shows each new public name.
"""

from __future__ import annotations

import ast
import inspect
import re
import typing
from collections.abc import Callable, Iterator
from enum import Enum
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import ModuleType

import click

import kairos_core
from kairos_app.api.app import route_table
from kairos_app.cli import kairos
from kairos_core.registry.registry import load_plugins

ROOT = Path(__file__).parents[1]
PUBLIC_NAMES = ROOT / "tests/public_names.txt"

NOT_FOR_PLUGINS = ("kairos_app.builtin.",)
"""The built-in plugins."""


def inline(text: str) -> str:
    """Return a help text or docstring as one line of Markdown, in which only code spans have a special meaning."""
    parts = " ".join(text.split()).split("`")
    parts[::2] = (re.sub(r"[\\*_\[|]", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2])
    return "`".join(parts)


def paragraphs(text: str) -> Iterator[str]:
    """Yield the paragraphs of a help text or docstring as Markdown."""
    for paragraph in inspect.cleandoc(text).partition("\f")[0].split("\n\n"):
        if paragraph.startswith(("\b", "    ")):  # click marks preformatted text with \b
            yield "```text\n" + paragraph.lstrip("\b\n") + "\n```\n"
        else:
            yield inline(paragraph) + "\n"


def attribute_docstrings(source: ModuleType | type) -> dict[str, str]:
    """Return the docstring below each assignment in a module or class, by the assigned name."""
    tree = ast.parse(inspect.getsource(source))
    body = tree.body[0].body if isinstance(source, type) else tree.body
    found = {}
    for statement, following in pairwise(body):
        if isinstance(statement, ast.Assign | ast.AnnAssign) and isinstance(following, ast.Expr):
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    found[node.id] = ast.literal_eval(following.value)
    return found


def commands(context: click.Context | None = None) -> Iterator[str]:
    """Yield a section with the usage, help, options and examples of each command."""
    context = context or click.Context(kairos, info_name="kairos")
    command = context.command
    heading = "###" if context.command_path.count(" ") < 2 else "####"
    yield f"{heading} {context.command_path}\n"
    yield f"`{' '.join((context.command_path, *command.collect_usage_pieces(context)))}`\n"
    yield from paragraphs(command.help or "")
    for option in command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            yield f"- `{record[0]}`: {inline(record[1])}"
    yield ""
    if command.epilog:
        yield from paragraphs(command.epilog)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            yield from commands(click.Context(child, info_name=name, parent=context))


def routes() -> Iterator[str]:
    """Yield a table of all routes of the HTTP API, with the fields of their responses."""
    yield "| method and path | purpose | fields of the response |\n|---|---|---|"
    for route in sorted(route_table(load_plugins()), key=lambda each: (not each.path.startswith("/api/v1"), each.path)):
        if not route.is_static:
            fields = ", ".join(f"`{name}`" for name in field_names(route.answer))
            token = " (needs the token)" if route.is_secret else ""
            purpose = f"{inline(route.summary)}{token}<br>{inline(route.details)}".removesuffix("<br>")
            yield f"| `{route.method} {route.path}` | {purpose} | {fields} |"


def field_names(shape: object) -> list[str]:
    """Return the fields of a response type, or those of its items if it is a list or mapping."""
    if items := typing.get_args(shape):
        return [name for item in items for name in field_names(item)]
    return list(getattr(shape, "__annotations__", ()))


def drops(module: str, name: str, prefix: str = "") -> Iterator[str]:
    """Yield a table of an enum's drop reasons. A docstring's first sentence is the event, and the rest is advice."""
    reasons = getattr(import_module(module), name)
    docstrings = attribute_docstrings(reasons)
    yield "| name | what happened | cause or fix |\n|---|---|---|"
    for reason in reasons:
        event, _, advice = inline(docstrings[reason.name]).partition(". ")
        yield f"| `{prefix}{reason}` | {event}. | {advice} |"


def limits(*names: str) -> Iterator[str]:
    """Yield a table of constants, such as `ledger.entry.MAX_KEY` of `kairos_core`, with their values and docstrings."""
    yield "| constant | value | meaning |\n|---|---|---|"
    for name in names:
        path, _, constant = name.rpartition(".")
        module = import_module(f"kairos_core.{path}")
        meaning = inline(attribute_docstrings(module)[constant])
        yield f"| `{name}` | {getattr(module, constant):.10g} | {meaning} |"


def classes(*names: str) -> Iterator[str]:
    """Yield a section for each public class, with its attributes and methods, including the inherited ones."""
    for name in names:
        module, _, short = name.rpartition(".")
        interface = getattr(import_module(module or "kairos_core"), short)
        yield f"### {short}\n"
        yield from paragraphs(interface.__doc__)
        overridden: set[str] = set()
        for base in interface.__mro__:
            if base.__module__.startswith("kairos_"):
                yield from attributes(base)
                yield from methods(base, overridden)
                overridden.update(vars(base))
        yield ""


def attributes(interface: type) -> Iterator[str]:
    """Yield a list item for each public attribute or enum member, with its docstring or the comment on its line."""
    source = inspect.getsource(interface)
    docstrings = attribute_docstrings(interface)
    keywords = {name for name, field in getattr(interface, "__dataclass_fields__", {}).items() if field.kw_only is True}
    for node in ast.parse(source).body[0].body:
        if isinstance(node, ast.AnnAssign):
            name = node.target.id
            declaration = f"{name}: {ast.unparse(node.annotation)}{default_of(node.value)}"
        elif isinstance(node, ast.Assign) and issubclass(interface, Enum):
            name = declaration = node.targets[0].id
        else:
            continue
        if not name.startswith("_"):
            comment = source.splitlines()[node.end_lineno - 1].partition("  # ")[2]
            note = " (keyword only)" if name in keywords else ""
            yield f"- `{declaration}`{note} {inline(docstrings.get(name, comment))}"


def default_of(value: ast.expr | None) -> str:
    """Return ` = DEFAULT` for the value that is assigned to an attribute, or "" if it has no default."""
    if isinstance(value, ast.Call) and ast.unparse(value.func) == "field":
        options = {keyword.arg: keyword.value for keyword in value.keywords}
        if "default_factory" in options:
            return f" = {ast.unparse(options['default_factory'])}()"
        value = options.get("default")
    return f" = {ast.unparse(value)}" if value else ""


def methods(interface: type, overridden: set[str]) -> Iterator[str]:
    """Yield a list item for each public method and property that a class defines, except the overridden ones."""
    for node in ast.parse(inspect.getsource(interface)).body[0].body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and not node.name.startswith("_"):
            if node.name in overridden:
                continue
            decorators = " ".join(map(ast.unparse, node.decorator_list))
            arguments = re.sub(r"^(self|cls)(, )?", "", ast.unparse(node.args))
            signature = f"{node.name}: " if "property" in decorators else f"{node.name}({arguments}) -> "
            keyword = "async " if isinstance(node, ast.AsyncFunctionDef) else ""
            note = " (abstract)" if "abstractmethod" in decorators else ""
            yield f"- `{keyword}{signature}{ast.unparse(node.returns)}`{note}<br>{inline(ast.get_docstring(node))}"


def summary(docstring: str | None) -> str:
    """Return the first sentence of a docstring as Markdown."""
    return re.split(r"(?<=\.) ", inline((docstring or "").partition("\n\n")[0]))[0]


def quoted(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def flat_exports() -> Iterator[str]:
    """Yield a table of the names that `kairos_core` exports, grouped by the module that defines them."""
    yield "| subject | names |\n|---|---|"
    for module, names in kairos_core._EXPORTS.items():
        yield f"| {module} | {quoted(names.split())} |"


def public_modules(package: str) -> Iterator[ModuleType]:
    """Yield the modules below a package that have an `__all__`, except those in `NOT_FOR_PLUGINS`."""
    for path in sorted((ROOT / package).rglob("*.py")):
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        if name != package and not name.startswith(NOT_FOR_PLUGINS) and "\n__all__" in path.read_text():
            yield import_module(name)


def modules(package: str) -> Iterator[str]:
    """Yield a table of a package's public modules, with their names."""
    yield "| module | names | subject |\n|---|---|---|"
    for module in public_modules(package):
        yield f"| `{module.__name__}` | {quoted(module.__all__)} | {summary(module.__doc__)} |"


GENERATORS: dict[str, Callable[..., Iterator[str]]] = {
    generator.__name__: generator for generator in (commands, routes, drops, limits, classes, flat_exports, modules)
}


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page in which each `generated` comment is replaced with its generator's text."""

    def generate(comment: re.Match[str]) -> str:
        name, *arguments = comment[1].split()
        return "\n".join(GENERATORS[name](*arguments))

    return re.sub(r"^<!-- generated: (.+?) -->$", generate, markdown, flags=re.MULTILINE | re.DOTALL)


def public_names() -> str:
    """Return the text of `PUBLIC_NAMES`. Each name has its own line, so that changes rarely conflict."""
    names = [f"kairos_core:{name}" for name in kairos_core.__all__]
    for package in ("kairos_core", "kairos_sdk", "kairos_app"):
        for module in public_modules(package):
            names += [f"{module.__name__}:{name}" for name in module.__all__]
    heading = "# The names that plugins may import. To update: ./run python scripts/reference.py"
    return "\n".join([heading, *sorted(names), ""])


if __name__ == "__main__":
    PUBLIC_NAMES.write_text(public_names())
