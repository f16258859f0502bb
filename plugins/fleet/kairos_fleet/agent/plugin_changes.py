"""Writes `--with-plugin` and `--without-plugin` of `kairos upgrade agent` into a copy of the archive.

The copy is a build of its own. So agents of every version take a turn for it, test it, and can go back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_app.install.added_plugins import find_plugins
from kairos_app.install.bundled_plugins import OFFICIAL, agreed_plugins, is_older
from kairos_app.install.tarball import write_copy
from kairos_fleet.agent.archive import Archive
from kairos_fleet.files import file_digest
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors


@dataclass(frozen=True, slots=True, kw_only=True)
class PluginChanges:
    """The distributions that the user wants to add to the machines, and to drop from them."""

    added: frozenset[str] = frozenset()
    dropped: frozenset[str] = frozenset()

    def check(self, archive: Archive) -> None:
        """Raise OperationError unless the changes are possible with this archive."""
        if both := self.added & self.dropped:
            raise OperationError(f"both --with-plugin and --without-plugin name {min(both)}. Remove one of them")
        if missing := self.added - archive.plugins:
            raise OperationError(
                f"the archive {archive.build} lacks the plugin {min(missing)}. Use an archive that has it"
            )

    def refuse_downgrade(self, archive: Archive, masters: Collection[Mapping[str, Any]]) -> None:
        """Raise OperationError if a master would get an older version of a plugin that the user has not named."""
        for name in sorted(archive.plugin_versions.keys() - self.added - self.dropped):
            offered = archive.plugin_versions[name]
            for inventory in masters:
                running = inventory.get("plugin_versions", {}).get(name, "")
                if is_older(offered, running):
                    raise OperationError(
                        f"nothing was changed, because {inventory['name']} has the plugin {name} {running}, and would "
                        f"get {offered}. Upgrade the plugin on this computer, or in the archive. "
                        f"To downgrade it, add: --with-plugin {name}"
                    )

    def write(self, archive: Archive, source: Path, directory: Path) -> tuple[Archive, Path]:
        """Return an archive with the changes, and its file. Raises KairosError."""
        if not self.added and not self.dropped:
            return archive, source
        self.check(archive)
        target = directory / f"{archive.arch}.tar.gz"
        with disk_errors(f"write {target}"):
            build = write_copy(source, target, {}, added=self.added, dropped=self.dropped)
            return replace(archive, build=build, blob=Blob(file_digest(target), target.stat().st_size)), target

    def describe(self, offered: Collection[str], masters: Collection[Mapping[str, Any]]) -> Iterator[str]:
        """Yield the lines of the plan. `offered` are the plugins in the archives."""
        omitted = agreed_plugins(masters, "omitted_plugins").intersection(offered)
        kept = _reported(masters, "plugins").difference(offered, OFFICIAL)
        for label, names in (
            ("Plugins to add", self.added),
            ("Plugins to drop", self.dropped),
            ("Plugins that stay, although the archive lacks them", kept - self.dropped),
            ("Plugins that stay omitted (to add one: --with-plugin NAME)", omitted - self.added - self.dropped),
        ):
            if names:
                yield f"{label}: {', '.join(sorted(names))}"


def named_plugins(
    words: Collection[str],
    offered: Collection[str],
    masters: Collection[Mapping[str, Any]],
    inventories: Collection[Mapping[str, Any]],
) -> frozenset[str]:
    """Return the distributions that the user means. No worker's inventory changes a meaning. Raises PluginError."""
    known = {*offered, *_reported(masters, "plugins", "omitted_plugins")}
    fallback = _reported(inventories, "plugins", "omitted_plugins")
    return find_plugins(words, known, fallback)


def _reported(inventories: Iterable[Mapping[str, Any]], *keys: str) -> set[str]:
    """Return the names that any of these machines lists under these keys."""
    return {name for each in inventories for key in keys for name in each.get(key, ())}
