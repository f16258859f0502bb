"""The commands that list and fetch single files of a backup."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import print_json, print_line, printable
from kairos_app.cli.progress import Progress
from kairos_core import ControlError
from kairos_sdk.text import format_size
from kairos_volumes.catalog.backups import Backup, format_time
from kairos_volumes.catalog.origins import Origins
from kairos_volumes.cli.backing_up import claim_argument
from kairos_volumes.cli.choices import Doubt, choose_backup
from kairos_volumes.cli.client import VolumeClient, password_of
from kairos_volumes.cli.downloads import download
from kairos_volumes.cli.survey import survey

if TYPE_CHECKING:
    from kairos_volumes.single_files.snapshot import Entry, Snapshot

MAX_NAMED = 20
"""Paths that a command names of those that it has left out."""

_paths_argument = click.argument("paths", metavar="[PATH]...", nargs=-1)
_backup_option = click.option(
    "--backup", "name", metavar="ID", help="An ID from `kairos volume list CLAIM`. Default: the newest backup."
)


@click.command()
@claim_argument
@_paths_argument
@_backup_option
@api_option
@json_option
def files(claim: str, paths: Sequence[str], name: str | None, api: str | None, as_json: bool) -> None:
    """List the files in a backup. A PATH starts at the top of the volume."""
    snapshot = _open(VolumeClient(api), claim, name)
    entries = [each for each in _select(snapshot, paths) if each.path]
    if as_json:
        print_json([_row(each) for each in entries])
        return
    print_line(f"{'SIZE':>9}  {'MODIFIED':23}  PATH")
    for entry in entries:
        size = format_size(entry.size) if entry.kind == "file" else "-"
        suffix = {"dir": "/", "symlink": f" -> {entry.target}"}.get(entry.kind, "")
        print_line(f"{size:>9}  {format_time(entry.time)}  {entry.path}{suffix}")


@click.command()
@claim_argument
@_paths_argument
@_backup_option
@click.option(
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    help="The directory to write to. Default: NAME-ID, from the claim and the backup.",
)
@api_option
def fetch(claim: str, paths: Sequence[str], name: str | None, output: Path | None, api: str | None) -> None:
    """Copy files or directories of a backup to this machine. The volume and its pods are not touched.

    A PATH starts at the top of the volume, as `kairos volume files` shows it. Without one, all files are copied.
    No existing file is replaced.
    """
    from kairos_volumes.single_files.saving import save  # noqa: PLC0415 - other commands never need it

    snapshot = _open(VolumeClient(api), claim, name)
    output = output or Path(f"{claim.partition('/')[2][:100]}-{snapshot.record.id}")
    progress = Progress()
    entries = _select(snapshot, paths)
    result = save(snapshot, entries, output, lambda done: progress.report(f"Fetching: {done // 10 * 10} %"))
    for path, reason in islice(result.skipped.items(), MAX_NAMED):
        _note(f"Skipped {path}: {reason}")
    if len(result.skipped) > MAX_NAMED:
        _note(f"Skipped {len(result.skipped) - MAX_NAMED} more links and special files.")
    for path, reason in islice(result.failed.items(), MAX_NAMED):
        _note(f"Cannot write {path}: {reason}")
    noun = "file" if result.count == 1 else "files"
    print_line(f"Fetched {result.count} {noun} ({format_size(result.size)}) into {output}")
    if missing := len(result.failed) + len(result.skipped.keys() & map(_normalize, paths)):
        raise ControlError(f"{missing} of the paths could not be fetched. To get them, use: kairos volume export")


def _open(client: VolumeClient, claim: str, name: str | None) -> Snapshot:
    """Choose a backup, say which, and read its index."""
    from kairos_volumes.single_files.snapshot import Snapshot  # noqa: PLC0415 - other commands never need it

    origins, backups, _ = survey(client, claim)
    backup = choose_for_reading(origins, backups, claim, name)
    record = backup.record
    _note(f"Reading the backup {origins.describe(backup)} of {claim}.")
    if not origins.is_credible(backup):
        _note("Warning: its author is not known to have had this volume, and may have invented the files.")
    if record.missing:
        _note(f"Warning: it is incomplete: {record.missing}")
    elif not record.is_good:
        _note(f"Its files may be from different moments, because {record.live}.")
    if record.break_reason:
        _note(f"It is from after a break in the data: {record.break_reason}")
    return Snapshot(record, password_of(record, client.api), lambda blob: b"".join(download(client, backup, blob)))


def choose_for_reading(origins: Origins, backups: Sequence[Backup], claim: str, name: str | None) -> Backup:
    """Return the named backup, or else the one that a restore would use. The newest is first. Raises ControlError."""
    see = f"See: kairos volume list {claim}"
    if not backups:
        raise ControlError(f"no backup of {claim} was found. If its holders are offline, start them. {see}")
    if name is not None:
        if not (named := origins.named(backups, name)):
            raise ControlError(f"no online machine has the backup {name!a} of {claim}. {see}")
        return named[0]
    credible = [each for each in backups if origins.is_credible(each)]
    uids = {each.record.uid for each in credible}
    if origins.owners(claim) and origins.volumes[claim]["uid"] in uids:
        try:
            return choose_backup(origins.volumes[claim], backups, None)
        except Doubt as doubt:  # its own advice is to restore
            lines = (f"\n  {label}, {each}: --backup {each.record.id}" for label, each in doubt.candidates.items())
            raise ControlError(f"{doubt.reason}. Name the backup to read.{''.join(lines)}") from None
    if not origins.owners(claim) and len({each.record.author for each in credible}) == 1:
        return credible[0]
    raise ControlError(f"the newest backup of {claim} may not be the right one. Name one with --backup ID. {see}")


def _select(snapshot: Snapshot, paths: Sequence[str]) -> list[Entry]:
    """Return the entries with these paths, and all below them. Raises ControlError."""
    found = {path: snapshot.find(path) for path in map(_normalize, paths or [""])}
    if lacking := [f"'{path}'" for path, entry in found.items() if entry is None]:
        raise ControlError(
            f"the backup has no {', '.join(lacking)}. A path starts at the top of the volume, and not of the "
            f"container. See: kairos volume files {snapshot.record.claim} --backup {snapshot.record.id}"
        )
    tops = [entry for path, entry in found.items() if entry and found.keys().isdisjoint(_parents(path))]
    return list(snapshot.walk(tops))


def _parents(path: str) -> list[str]:
    parts = path.split("/") if path else []
    return ["/".join(parts[:length]) for length in range(len(parts))]


def _normalize(path: str) -> str:
    return "/".join(part for part in path.split("/") if part not in ("", "."))


def _row(entry: Entry) -> dict[str, Any]:
    return {"path": entry.path, "type": entry.kind, "size": entry.size, "time": int(entry.time), "target": entry.target}


def _note(line: str) -> None:
    click.echo(printable(line), err=True)
