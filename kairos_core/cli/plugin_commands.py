"""Finds the commands of plugins, without importing plugins that have none."""

from __future__ import annotations

import ast
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core.cli.command_table import ALIASES, COMMANDS

if TYPE_CHECKING:
    from kairos_core.registry.providers import Provider


@cache
def undeclared_commands() -> dict[str, Provider]:
    """Return the commands of plugins without a declaration, by name. Plugins cannot replace built-in commands."""
    return _load(tuple(point for point in _points() if declared_commands(point) is None))


def plugin_command_names() -> dict[str, str | None]:
    """Return the sorted names of all plugin commands, with their help where the plugin declares it."""
    declared = {name: help for point in _points() for name, help in (declared_commands(point) or {}).items()}
    found: dict[str, str | None] = dict.fromkeys(undeclared_commands())
    return dict(sorted({**found, **declared}.items()))


def find_plugin_command(name: str) -> Provider | None:
    """Return the offer of a command. Imports the plugins that declare it, and those without a declaration."""
    points = [point for point in _points() if name in (declared_commands(point) or {})]
    if not points:
        return undeclared_commands().get(name)
    return _load((*points, *(point for point in _points() if declared_commands(point) is None))).get(name)


def declared_commands(point: EntryPoint) -> dict[str, str] | None:
    """Return the commands that a plugin's module declares, with their help, without importing it.

    The declaration is a line `COMMANDS = {"name": "Help."}`, a literal. None: there is none, so import the module.
    """
    try:
        spec = _spec(point.module)
        body = ast.parse(Path(spec.origin).read_bytes()).body if spec and spec.origin else []
        values = [each.value for each in body if isinstance(each, ast.Assign | ast.AnnAssign) and _is_table(each)]
        said = ast.literal_eval(values[0]) if values and values[0] else None
    except Exception:  # whatever is wrong with the plugin, its loading will tell
        return None
    if not isinstance(said, dict) or not all(isinstance(text, str) for pair in said.items() for text in pair):
        return None
    return {name: help for name, help in said.items() if name not in COMMANDS and name not in ALIASES}


def _is_table(assignment: ast.Assign | ast.AnnAssign) -> bool:
    targets = assignment.targets if isinstance(assignment, ast.Assign) else [assignment.target]
    return any(isinstance(target, ast.Name) and target.id == "COMMANDS" for target in targets)


@cache
def _points() -> tuple[EntryPoint, ...]:
    return tuple(point for point in entry_points(group="kairos.plugins") if may_offer_commands(point))


@cache
def _load(points: tuple[EntryPoint, ...]) -> dict[str, Provider]:
    if not points:
        return {}
    from kairos_core.registry.registry import load_plugins

    offers = load_plugins(found=points).offers("commands")
    return {name: offer for name, offer in offers.items() if name not in COMMANDS and name not in ALIASES}


def forget_commands() -> None:
    """Clear the caches, for tests that install plugins: a process of the command line runs one command only."""
    for cached in (undeclared_commands, _points, _load):
        cached.cache_clear()


def may_offer_commands(point: EntryPoint) -> bool:
    """Say whether a plugin could implement `register_commands`, by reading its source; True when in doubt.

    A module can only have the hook if its source names it or imports everything from elsewhere. Reading takes
    microseconds, where importing a network library would cost each `kairos --help` a quarter of a second.
    """
    try:
        spec = _spec(point.module)
        if spec is None or spec.origin is None or point.attr:
            return True
        source = Path(spec.origin).read_bytes()
    except Exception:  # whatever is wrong with the plugin, its loading will tell
        return True
    return b"register_commands" in source or b"import *" in source or not spec.origin.endswith(".py")


def _spec(module: str) -> ModuleSpec | None:
    """Find a module by its dotted name, as importlib.util.find_spec does, without importing its packages."""
    top, *parts = module.split(".")
    name, spec = top, PathFinder.find_spec(top)
    for part in parts:
        name = f"{name}.{part}"
        spec = PathFinder.find_spec(name, spec.submodule_search_locations) if spec else None
    return spec
