"""Chooses the third-party plugins that the machines get, and adds them to an archive."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import click

from kairos_app.cli.output import printable
from kairos_app.install.added_plugins import AddedPlugin, added_plugins
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package
from kairos_deploy.shipping.repacking import read_contents, repack
from kairos_deploy.shipping.requirements import Selection


@dataclass(slots=True)
class Shipment:
    """An archive for the machines, and the names of the plugins that were `added` to it.

    Each third-party plugin of this computer has a line in `plan` or, if it cannot be shipped, in `problems`.
    """

    path: Path
    added: list[str] = field(default_factory=list)
    plan: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def warn(self) -> None:
        for problem in self.problems:
            click.echo(f"Warning: {problem}", err=True)


def add_plugins(archive: Path, arch: str, *, skipped: Collection[str] = (), dropped: Collection[str] = ()) -> Shipment:
    """Add the plugins that an archive lacks to a copy of it, except for some distributions. Raises KairosError.

    A machine keeps its own version of a `skipped` one. It omits a `dropped` one, also after later upgrades.
    """
    shipment = Shipment(archive)
    plugins = {plugin.name: plugin for plugin in added_plugins()}
    if not plugins and not dropped:
        return shipment
    contents = read_contents(archive)
    without = {*skipped, *dropped, *contents.dropped}
    barred = {*without, *(name for name, plugin in plugins.items() if _is_broken(plugin))}
    shipment.plan += [f"Plugin {name}: is left out" for name in sorted(set(dropped) - plugins.keys())]
    packages = dict(contents.packages)
    files: dict[str, bytes] = {}
    for name, plugin in plugins.items():
        title = f"{name} {plugin.distribution.version}"
        selection = Selection(packages, barred, arch)
        try:
            if name in without:
                result = "is left out"
            elif name in contents.packages:
                selection.compare(name, is_exact=True)
                result = "is part of the archive"
            elif plugin.has_only_commands:
                result = "stays on this computer, because it only adds commands"
            elif _is_broken(plugin):
                raise DeployError(f"it cannot be loaded: {plugin.failure}")
            else:
                selection.add(name)
                files |= _new_files(selection.packages.values(), contents.files | files)
                packages |= selection.packages
                shipment.added.append(name)
                libraries = [f"{each.name} {each.version}" for each in selection.packages.values() if each.name != name]
                result = f"goes to the machines, with {', '.join(libraries)}" if libraries else "goes to the machines"
        except (DeployError, OSError, ValueError) as error:
            reason = str(error).partition("\n")[0].rstrip(".")
            shipment.problems.append(printable(f"cannot bring the plugin {title} to {arch} machines: {reason}."))
            continue
        shipment.plan += [printable(f"Plugin {title}: {line}") for line in dict.fromkeys((result, *selection.notes))]
    if files or dropped:
        try:
            shipment.path = repack(archive, files, set(dropped), arch)
        except OSError as error:
            raise DeployError(f"cannot add the plugins to {archive.name}: {error}. Free space in the cache.") from None
    return shipment


def _is_broken(plugin: AddedPlugin) -> bool:
    """On macOS and Windows, a plugin may fail only because it needs Linux. The machines' self-test then decides."""
    return bool(plugin.failure) and sys.platform == "linux"


def _new_files(packages: Iterable[Package], present: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the packages' files. Those of an old namespace package share one. Raises DeployError."""
    files: dict[str, bytes] = {}
    for package in packages:
        for path, content in package.files.items():
            if files.setdefault(path, present.get(path, content)) != content:
                raise DeployError(f"{package.name} would replace {path}, which belongs to another package")
    return files
