"""Finds the commands of plugins, and imports as few plugins as possible.

A plugin declares a command in the entry point group `kairos.commands`, as `"NAME - Help. [SECTION]" = "module"`.
The optional SECTION is `hidden` or a key of `SECTIONS`; `[SECTION, linux]` marks a command that needs Linux, and
`[SECTION, everyday]` one that `kairos --help` lists. The module implements `register_commands`, and is imported only
when the command runs. The name `cluster.NAME` adds a subcommand to `kairos cluster`. The group `kairos.extensions`
declares the methods of an `Extension` in the same way.

A plugin without commands repeats its entry point in the group `kairos.without_commands`. A plugin that is in neither
group is imported to find out.
"""

from __future__ import annotations

import re
from functools import cache
from importlib.metadata import EntryPoint, EntryPoints, entry_points
from typing import TYPE_CHECKING

from kairos_app.cli.command_table import ALIASES, COMMANDS, FOR_NODES, HIDDEN, SECTIONS
from kairos_core.errors import PluginError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from kairos_core.interfaces.extension import ClusterFileRequest, Extension
    from kairos_core.registry.providers import Provider


def parse_declaration(point: EntryPoint) -> tuple[str, str, str]:
    """Return the name, the help and the help section of a declared command. An unknown section becomes "other"."""
    name, _, text = point.name.partition(" - ")
    if found := re.fullmatch(r"(.*) \[(\w+)(?:, everyday)?(?:, linux)?\]", text):
        return name, found[1], found[2] if found[2] in (*SECTIONS, HIDDEN) else "other"
    return name, text, "other"


def plugin_command_sections() -> dict[str, str]:
    """Return the help section of each declared plugin command, by the command's name."""
    return {name: section for name, _, section in map(parse_declaration, _declared())}


def everyday_commands() -> set[str]:
    """Return the names of the commands that `kairos --help` lists, built in or from a plugin."""
    marked = (point for point in _declared() if re.search(r"(\[|, )everyday(, linux)?\]$", point.name))
    declared = {name for name, _, _ in map(parse_declaration, marked) if name not in COMMANDS}
    return declared | {name for name, each in COMMANDS.items() if each.section == "everyday" or each.is_everyday}


def linux_commands() -> dict[str, str]:
    """Return the one-line help of each command that needs Linux, built in or from a plugin, by the command's name."""
    marked = (parse_declaration(point) for point in _declared() if point.name.endswith(", linux]"))
    declared = {name: text for name, text, _ in marked if name not in COMMANDS}
    return declared | {name: COMMANDS[name].help for name in FOR_NODES}


def plugin_command_names(group: str = "") -> dict[str, str | None]:
    """Return the sorted names of the plugin commands in a group, with their help if the plugin declares it."""
    declared = {name: text for name, text, _ in map(parse_declaration, _declared())}
    found = sorted({**dict.fromkeys(undeclared_commands()), **declared}.items())
    found = [(name.rpartition(".")[2], text) for name, text in found if name.rpartition(".")[0] == group]
    return {name: text or None for name, text in found if group or name not in (*COMMANDS, *ALIASES)}


def find_plugin_command(name: str) -> Provider | None:
    """Find a plugin command by name. Plugins whose entry points list only other commands are not imported."""
    declaring = (point for point in _declared() if point.name.partition(" - ")[0] == name)
    return _load((*declaring, *_undeclared())).get(name)


def why_unavailable(name: str) -> str:
    """Return the reason if a plugin declares this command, but cannot be loaded. Otherwise return ""."""
    declaring = [point for point in _declared() if parse_declaration(point)[0] == name]
    if not declaring:
        return ""
    from kairos_core.registry.registry import load_plugins

    failures = load_plugins(found=declaring).failures
    return "; ".join(f"its plugin {each.distribution} cannot be loaded: {each.reason}" for each in failures)


@cache
def loss_handler_offers() -> dict[str, Provider]:
    """Return the providers of the hook `register_loss_handler`, by name."""
    from kairos_core.registry.registry import load_plugins

    return load_plugins(found=_installed().select(group="kairos.plugins")).offers("loss_handler")


def find_extensions(method: Callable[..., object]) -> list[Extension]:
    """Return the extensions that implement a method of `Extension`. No other plugin is imported. Raises KairosError.

    Kairos' own come first, so that installing a plugin replaces nothing where a command uses only one.
    """
    from kairos_core.registry.builtin_names import is_own
    from kairos_core.registry.registry import load_plugins

    declaring = _installed().select(group="kairos.extensions", name=method.__name__)
    offers = load_plugins(found=declaring).offers("extension").values()
    extensions = (offer.create() for offer in sorted(offers, key=lambda offer: not is_own(offer.distribution)))
    return [each for each in extensions if getattr(type(each), method.__name__) is not method]


def fetch_cluster_file(request: ClusterFileRequest) -> str:
    """Return the text of the cluster's file from the copy outside the cluster. Raises KairosError."""
    from kairos_core.interfaces.extension import Extension

    if not (extensions := find_extensions(Extension.fetch_cluster_file)):
        raise PluginError("--from needs the plugin fleet. Run: kairos plugins install --official fleet")
    return extensions[0].fetch_cluster_file(request)


def archive_for_upgrade(machine: str, given: Path | None, without: tuple[str, ...]) -> tuple[Path, list[str]]:
    """Return an archive with this computer's third-party plugins, and a line about each. Raises KairosError.

    `machine` is an architecture as uname(2) names it. Unless an archive is `given`, one is built.
    """
    from kairos_core.interfaces.extension import Extension

    if extensions := find_extensions(Extension.prepare_archive):
        return extensions[0].prepare_archive(machine, given, without)
    if given is None:
        raise PluginError(
            "name an archive, or let the plugin deploy build one: kairos plugins install --official deploy"
        )
    return given, []


def undeclared_commands() -> dict[str, Provider]:
    """Return the commands of plugins that have no entry point in `kairos.commands`, by name."""
    return _load(_undeclared())


@cache
def _installed() -> EntryPoints:
    return entry_points()


def _declared() -> EntryPoints:
    return _installed().select(group="kairos.commands")


@cache
def _undeclared() -> tuple[EntryPoint, ...]:
    declared = {point.value for point in _declared()}
    plugins = _installed().select(group="kairos.plugins")
    return tuple(point for point in plugins if point.value not in declared and may_offer_commands(point))


@cache
def _load(points: tuple[EntryPoint, ...]) -> dict[str, Provider]:
    if not points:
        return {}
    from kairos_core.registry.registry import load_plugins

    return load_plugins(found=points).offers("commands")


def forget_commands() -> None:
    """Clear the cached lists of plugin commands. Tests call this after they install a plugin."""
    for cached in (_installed, _undeclared, _load, loss_handler_offers):
        cached.cache_clear()


def may_offer_commands(point: EntryPoint) -> bool:
    """Return False if a plugin declares that it has no commands."""
    return not _installed().select(group="kairos.without_commands", value=point.value)
