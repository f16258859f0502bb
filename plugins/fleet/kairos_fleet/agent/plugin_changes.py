"""Writes `--with-plugin` and `--without-plugin` of `kairos upgrade agent` into a copy of the archive.

The copy is a build of its own. So agents of every version take a turn for it, test it, and can go back.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_app.install.bundled_plugins import OFFICIAL, WITH, WITHOUT, is_older
from kairos_fleet.agent.archive import LIMITS, Archive
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.files import file_digest
from kairos_sdk.blobs.store import Blob
from kairos_sdk.host.tar_reader import open_tar

_NEEDED = frozenset({"kairos-fleet", "kairos-transport-tls"})
"""The plugins that run the rollout and the self-test."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PluginChanges:
    """The distributions that the user wants to add to the machines, and to drop from them."""

    added: frozenset[str] = frozenset()
    dropped: frozenset[str] = frozenset()

    def check(self, archive: Archive) -> None:
        """Raise FleetError unless the changes are possible with this archive."""
        if both := self.added & self.dropped:
            raise FleetError(f"both --with-plugin and --without-plugin name {min(both)}. Remove one of them")
        if needed := self.dropped & _NEEDED:
            raise FleetError(f"upgrades need the plugin {min(needed)}. Remove it from --without-plugin")
        if missing := self.added - archive.plugins:
            raise FleetError(f"the archive {archive.build} lacks the plugin {min(missing)}. Use an archive that has it")

    def refuse_downgrade(self, archive: Archive, inventories: Collection[Mapping[str, Any]]) -> None:
        """Raise FleetError if a machine would get an older version of a plugin that the user has not named."""
        for name in sorted(archive.plugin_versions.keys() - self.added - self.dropped):
            offered = archive.plugin_versions[name]
            for inventory in inventories:
                running = inventory.get("plugin_versions", {}).get(name, "")
                if is_older(offered, running):
                    raise FleetError(
                        f"nothing was changed, because {inventory['name']} has the plugin {name} {running}, and would "
                        f"get {offered}. Upgrade the plugin on this computer, or in the archive. "
                        f"To downgrade it, add: --with-plugin {name}"
                    )

    def write(self, archive: Archive, source: Path, directory: Path) -> tuple[Archive, Path]:
        """Return an archive with the changes, and its file. Raises FleetError."""
        if not self.added and not self.dropped:
            return archive, source
        self.check(archive)
        files = {f"kairos/{WITH}": sorted(self.added), f"kairos/{WITHOUT}": sorted(self.dropped)}
        digest = hashlib.sha256(f"{archive.build} {files}".encode()).hexdigest()
        build = f"{archive.build.rpartition('-')[0] or archive.build}-{digest[:12]}"
        target = directory / f"{build}-{archive.arch}.tar.gz"
        with disk_errors(f"write {target}"):
            _copy_archive(source, target, files | {"kairos/BUILD": [build]})
            return replace(archive, build=build, blob=Blob(file_digest(target), target.stat().st_size)), target

    def describe(self, offered: Collection[str], inventories: Collection[Mapping[str, Any]]) -> Iterator[str]:
        """Yield the lines of the plan. `offered` are the plugins in the archives."""
        omitted = reported(inventories, "omitted_plugins").intersection(offered)
        kept = reported(inventories, "plugins").difference(offered, OFFICIAL)
        for label, names in (
            ("Plugins to add", self.added),
            ("Plugins to drop", self.dropped),
            ("Plugins that stay, although the archive lacks them", kept - self.dropped),
            ("Plugins that stay omitted (to add one: --with-plugin NAME)", omitted - self.added - self.dropped),
        ):
            if names:
                yield f"{label}: {', '.join(sorted(names))}"


def reported(inventories: Iterable[Mapping[str, Any]], key: str) -> set[str]:
    """Return the names that any machine lists under a key of its inventory. Agents up to 0.5.0 list none."""
    return {name for each in inventories for name in each.get(key, ())}


def find_plugins(
    words: Iterable[str], offered: Collection[str], inventories: Collection[Mapping[str, Any]]
) -> frozenset[str]:
    """Return the distributions for names such as kairos-net-vpn, net_vpn or vpn. Raises FleetError."""
    known = OFFICIAL.union(offered, reported(inventories, "plugins"), reported(inventories, "omitted_plugins"))
    # Only plugins whose names begin with kairos- can be in the archives of agents that list none.
    has_older_agents = any(each.get("install") == "archive" and not each.get("plugins") for each in inventories)
    found = set()
    for word in words:
        name = word.lower().replace("_", "-").replace(".", "-")
        matches = [each for each in known if each.endswith(f"-{name}")]
        if name in known or (has_older_agents and name.startswith("kairos-")):
            found.add(name)
        elif len(matches) == 1:
            found.add(matches[0])
        else:
            raise FleetError(f"no plugin is called {word!r}. Name one of these: {', '.join(sorted(matches or known))}")
    return frozenset(found)


def _copy_archive(source: Path, target: Path, files: Mapping[str, list[str]]) -> None:
    """Copy an archive, and add or replace text files. The same input gives the same bytes, so an upload can resume."""
    with (
        gzip.open(source) as unpacked,
        open_tar(unpacked, LIMITS) as old,
        gzip.GzipFile(target, "wb", compresslevel=6, mtime=0) as packed,
        tarfile.open(fileobj=packed, mode="w") as new,
    ):
        for entry in old:
            if entry.name not in files:
                new.addfile(entry, old.extractfile(entry) if entry.isfile() else None)
        for name, lines in files.items():
            content = "".join(f"{line}\n" for line in lines).encode()
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            new.addfile(entry, io.BytesIO(content))
