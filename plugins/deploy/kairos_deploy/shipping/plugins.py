"""Chooses the third-party plugins that the machines get, and adds them to an archive."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path

import click
from packaging.utils import canonicalize_name

from kairos_app.cli.output import printable
from kairos_app.install.added_plugins import AddedPlugin, added_plugins
from kairos_app.install.bundled_plugins import WITHOUT
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package, package_of
from kairos_deploy.shipping.repacking import Contents, read_contents, repack
from kairos_deploy.shipping.requirements import with_libraries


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


def distribution_names(words: Iterable[str]) -> set[str]:
    """Return the distributions that the values of --without-plugin mean. Raises DeployError."""
    plugins = _by_name()
    names = set()
    for word in map(canonicalize_name, words):
        meant = [name for name, each in plugins.items() if word in map(canonicalize_name, (name, *each.aliases))]
        if not meant:
            raise DeployError(
                f"{word!r} is not a third-party plugin of this computer, which has: {', '.join(plugins) or 'none'}. "
                "To turn off one of Kairos' own plugins, list it in p2p.plugins.disabled."
            )
        names.update(meant)
    return names


def add_plugins(archive: Path, arch: str, *, skipped: Collection[str] = (), dropped: Collection[str] = ()) -> Shipment:
    """Add the plugins that an archive lacks to a copy of it, except for some distributions. Raises DeployError.

    A machine keeps its own version of a `skipped` one. It omits a `dropped` one, also after later upgrades.
    """
    shipment = Shipment(archive)
    plugins = _by_name()
    if not plugins:
        return shipment
    contents = read_contents(archive)
    without = {*skipped, *dropped, *contents.dropped}
    barred = {*without, *(name for name, plugin in plugins.items() if _is_broken(plugin))}
    added: dict[str, Package] = {}
    for name, plugin in plugins.items():
        title = printable(f"{name} {plugin.distribution.version}")
        if name in without:
            shipment.plan.append(f"Plugin {title}: is left out")
        elif included := contents.packages.get(name):
            shipment.plan.append(printable(f"Plugin {name} {included.version}: is part of the archive"))
        elif plugin.has_only_commands:
            shipment.plan.append(f"Plugin {title}: stays on this computer, because it only adds commands")
        else:
            try:
                packages = _packages(plugin, contents, added, barred, arch)
            except (DeployError, OSError, ValueError) as error:
                reason = printable(str(error).partition("\n")[0]).rstrip(".")
                shipment.problems.append(f"cannot bring the plugin {title} to {arch} machines: {reason}.")
                continue
            added |= packages
            libraries = ", ".join(f"{each.name} {each.version}" for each in packages.values() if each.name != name)
            shipment.added.append(name)
            shipment.plan.append(f"Plugin {title}: goes to the machines{f', with {libraries}' if libraries else ''}")
    files = {f"{SITE}/{path}": content for package in added.values() for path, content in package.files.items()}
    if dropped:
        files[WITHOUT] = "".join(f"{name}\n" for name in sorted({*dropped, *contents.dropped})).encode()
    if files:
        try:
            shipment.path = repack(archive, contents.build, files, arch)
        except OSError as error:
            raise DeployError(f"cannot add the plugins to {archive.name}: {error}. Free space in the cache.") from None
    return shipment


def _by_name() -> dict[str, AddedPlugin]:
    return {plugin.name: plugin for plugin in added_plugins()}


def _is_broken(plugin: AddedPlugin) -> bool:
    """On macOS and Windows, a plugin may fail only because it needs Linux. The machines' self-test then decides."""
    return bool(plugin.failure) and sys.platform == "linux"


def _packages(
    plugin: AddedPlugin, contents: Contents, added: dict[str, Package], barred: Collection[str], arch: str
) -> dict[str, Package]:
    """Return a plugin and the libraries that are still missing. Raises DeployError, OSError, ValueError."""
    if _is_broken(plugin):
        raise DeployError(f"it cannot be loaded: {plugin.failure}")
    packages = with_libraries(package_of(plugin.distribution, arch), contents.packages | added, barred, arch)
    for package in packages.values():
        if taken := contents.paths & package.files.keys():
            raise DeployError(f"{package.name} would replace {min(taken)}, which belongs to another package")
    return packages
