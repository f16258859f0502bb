"""Reads the copy outside the cluster, for `kairos init --from` and `kairos restore DESTINATION`.

Whoever can write to the copy can also encrypt a file for the operator key. So only files in a valid index count.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from kairos_app.cli.offsite_access import ask_destination, service_options
from kairos_app.cli.operator_key import read_operator_keys
from kairos_app.cli.output import printable
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import Identity
from kairos_fleet.errors import FleetError
from kairos_fleet.offsite.cluster_file import open_cluster_file
from kairos_fleet.offsite.copy import KIND, Entry, entries_of
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, list_clusters, read_index
from kairos_sdk.offsite.store import Store
from kairos_sdk.text import format_age, format_size

MAX_CLUSTERS = 200
"""Directories of clusters that are searched. Anybody who can write to the copy can create them."""

SHOWN = 20
"""Backups that an error lists."""


@dataclass(frozen=True, slots=True)
class Found:
    """A backup, and the valid index that names it."""

    index: Index
    entry: Entry

    def __str__(self) -> str:
        when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.entry.time))
        size = format_size(self.index.files[self.entry.file].size)
        age = format_age(time.time() - self.entry.time)
        return printable(f"{self.entry.id} ({when}, {age}, {size}, cluster {self.index.cluster_uid[:8]})")


@click.command()
@click.argument("destination")
@service_options
@click.option("--name", default="")
def cluster_file(destination: str, name: str, **service: str) -> str:
    """Fetch the cluster's file from the copy outside the cluster."""
    keys = _operator_keys()
    return asyncio.run(_fetch_cluster_file(ask_destination(absolute(destination), **service), keys, name))


def absolute(destination: str) -> str:
    """Return a bucket as it is, and a directory of this machine with its full path."""
    return destination if "://" in destination else str(Path(destination).absolute())


def find_backup(place: Destination, wanted: str | None, scope: str, running: str = "") -> Found:
    """Read the indexes of a copy, and choose a backup. See `choose_backup`. Raises KairosError."""

    async def read() -> list[Index]:
        async with Store(place) as store:
            return await _indexes(store, _operator_keys())

    return choose_backup(asyncio.run(read()), wanted, scope, running)


def download_backup(place: Destination, found: Found, path: Path) -> None:
    """Save a backup of the copy as `path`. Raises KairosError."""

    async def download() -> None:
        async with Store(place) as store:
            await store.get(found.entry.file, path, found.index.files[found.entry.file])

    _say(f"Downloading the backup {found} from {place}.")
    try:
        asyncio.run(download())
    except FleetError as error:
        others = [each for each in _backups([found.index]) if each.entry != found.entry]
        advice = f". To restore another backup, add --backup with its ID:{_listing(others)}" if others else ""
        raise FleetError(f"{str(error).rstrip('.')}{advice}") from None


def choose_backup(indexes: Sequence[Index], wanted: str | None, scope: str, running: str = "") -> Found:
    """Return the backup whose ID starts with `wanted`, or else the newest of the only cluster that fits `scope`.

    `running` is the UID of the cluster that runs now. Raises FleetError.
    """
    backups = _backups(indexes)
    if wanted is not None:
        matches = [each for each in backups if wanted and each.entry.id.startswith(wanted[:8])]
        if len(matches) != 1:
            raise FleetError(f"{wanted!a} is not the ID of one backup in the copy. It has:{_listing(backups, running)}")
        return matches[0]
    newest = [_backups([index])[0] for index in indexes]
    fitting = [each for each in newest if each.entry.scope == scope] or newest
    if len(fitting) > 1:  # the running cluster may be the new, empty one, or the one that was restored
        listing = _listing(fitting, running)
        raise FleetError(f"the copy has backups of several clusters. Add --backup with one ID:{listing}")
    if others := [each for each in newest if each is not fitting[0]]:
        _say("The copy also has clusters with another file. To restore one of them, add --force, and --backup with:")
        click.echo(_listing(others).lstrip("\n"), err=True)
    return fitting[0]


async def _fetch_cluster_file(place: Destination, keys: Sequence[Identity], name: str) -> str:
    files: dict[tuple[str, str], tuple[Index, str]] = {}
    problem = f"{place} has no file of a cluster" + (f" with the name {name!a}" if name else "")
    async with Store(place) as store:
        indexes = await _indexes(store, keys)
        for index in sorted(indexes, key=lambda each: each.time):
            if not (named := index.content.get("cluster_file")):
                continue
            data = await store.read(named["file"], index.files[named["file"]].size)
            try:
                text = open_cluster_file(data or b"", bytes.fromhex(named["signature"]), keys)
            except FleetError as error:
                _say(f"Warning: {named['file']} is left out: {error}.")
                continue
            summary = summarize_config([(named["file"], text)])
            if name in ("", summary.network_id):
                files[summary.network_id, summary.network] = index, text
    if not files:
        raise FleetError(f"{problem}. Create a new file with kairos init. Then add --force to kairos restore")
    if len(names := sorted({each for each, _ in files})) > 1:
        raise FleetError(printable(f"{place} has several clusters: {', '.join(names)}. Choose one with --name"))
    index, text = max(files.values(), key=lambda each: each[0].time)
    _say_newest(place, index, indexes)
    return text


def _say_newest(place: Destination, index: Index, indexes: Sequence[Index]) -> None:
    """Name the newest backup of the cluster whose file is fetched. That may be an empty successor of the lost one."""
    _say(f"The newest backup of this cluster in {place} is {_backups([index])[0]}.")
    if others := [_backups([each])[0] for each in indexes if each is not index]:
        _say("The copy also has other clusters. To restore one of them, give kairos restore --backup with its ID:")
        click.echo(_listing(others).lstrip("\n"), err=True)


async def _indexes(store: Store, keys: Sequence[Identity]) -> list[Index]:
    """Return the newest valid index of each cluster that has a backup. Raises FleetError if there is none."""
    uids = await list_clusters(store)
    if len(uids) > MAX_CLUSTERS:
        raise FleetError(f"{store.destination} has {len(uids)} directories of clusters. Move the unknown ones away")
    indexes = []
    is_refused = False
    for uid in uids:
        search = await read_index(store, uid, KIND, keys)
        is_refused = is_refused or bool(search.refused)
        if search.index and search.refused:
            _say(f"Warning: {search.refused[0]} is damaged, forged or for another key, so an older index is used.")
        if limit := search.explain_limit():
            _say(f"Warning: {limit}.")
        if search.index and entries_of(search.index):
            indexes.append(search.index)
    if indexes:
        return indexes
    if is_refused:
        raise FleetError(
            f"no index in {store.destination} is valid for the operator key on this machine. The copy is damaged or "
            "forged, or it needs another key, such as an earlier one. See: kairos operator recover --help"
        )
    raise FleetError(
        f"{store.destination} has no copy of a cluster. Give the same destination as to kairos backup mirror, and "
        "mount it if it is a disk. For a directory of p2p.backup.mirror, name one of its files: kairos restore FILE"
    )


def _operator_keys() -> list[Identity]:
    if not (keys := read_operator_keys()):
        raise FleetError("no operator key is on this machine. Type its recovery phrase into: kairos operator recover")
    return keys


def _backups(indexes: Sequence[Index]) -> list[Found]:
    return [Found(index, entry) for index in indexes for entry in entries_of(index)]


def _listing(backups: Sequence[Found], running: str = "") -> str:
    lines = []
    for each in backups[:SHOWN]:
        mark = ": the cluster that runs now" if each.index.cluster_uid == running else ""
        lines.append(f"\n  {each}{mark}")
    return "".join(lines)


def _say(line: str) -> None:
    click.echo(printable(line), err=True)
