"""Writes backups to a directory as plain restic repositories, and reads them from there.

DIRECTORY/NAMESPACE/CLAIM/REPOSITORY/       a restic repository
    kairos/ID.json, kairos/ID.list          the record of each exported backup, and its list of files

An export only adds files, so each run adds a snapshot, and an interrupted run damages nothing.
"""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from kairos_app.cli.options import api_option
from kairos_app.cli.progress import Progress
from kairos_core import ControlError, KairosError, ProtocolError
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.files import commit, file_digest, make_directory, private, write_file
from kairos_volumes.cli.client import Backup, VolumeClient, parse_claim, password_of, say
from kairos_volumes.record import Record, parse_files

PIECE = 750_000
"""Bytes per upload request. In base64, they must fit into the 1 MiB that the route accepts."""

_ORDER = ("config", "keys", "data", "index", "snapshots")
"""restic needs each kind of file to be complete before the next. Source: its manual, "Read and Write Ordering"."""


@click.command()
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option("--claim", callback=parse_claim, metavar="CLAIM", help="Export only this claim.")
@api_option
def export(directory: Path, claim: str | None, api: str | None) -> None:
    """Copy the newest backup of each volume to a directory, as encrypted restic repositories.

    Run it again to add newer backups: only new files are copied.
    """
    client, failed = VolumeClient(api), []
    if not (backups := [each for each in client.backups() if claim in (None, each.record.claim)]):
        raise ControlError("no online machine has such a backup. See: kairos volume list")
    for backup in reversed(backups):
        repository = directory / backup.record.claim / f"{backup.record.author.short}-{backup.record.repository}"
        try:
            with disk_errors(f"write to {repository}"):
                _export(client, backup, repository)
            say(f"{backup.record.claim}: the backup {backup} is in {repository}")
        except KairosError as error:
            say(f"{backup.record.claim}: cannot export the backup {backup.record.id}: {error}")
            failed.append(backup.record.claim)
    if failed:
        raise ControlError(f"the export of {', '.join(dict.fromkeys(failed))} is incomplete. To continue, run it again")


@click.command()
@click.argument("repository", type=click.Path(exists=True, file_okay=False, path_type=Path))
def password(repository: Path) -> None:
    """Print the restic password of an exported repository. This needs only the operator key."""
    if (record := next(_records(repository), None)) is None:
        raise ControlError(f"{repository} is not an exported repository. Those are at DIRECTORY/NAMESPACE/CLAIM/NAME")
    say(password_of(record).decode(errors="replace"))


def _export(client: VolumeClient, backup: Backup, repository: Path) -> None:
    record, progress = backup.record, Progress()
    listed = repository / f"kairos/{record.id}.list"
    _download(client, backup, record.files, listed)
    files = sorted(parse_files(listed.read_bytes()).items(), key=lambda each: _rank(each[0]))
    config = repository / "config"  # the only file whose name is not its hash
    if config.exists() and file_digest(config) != dict(files).get("config", record.files).digest:
        raise ControlError(f"{config} is damaged, or the backup is forged. Export to another directory")
    for done, (path, blob) in enumerate(files):
        progress.report(f"{record.claim}: {done * 10 // len(files) * 10} % of {len(files)} files")
        _download(client, backup, blob, _place(repository, path))
    write_file(listed.with_suffix(".json"), json.dumps(record.to_json()).encode())


def _download(client: VolumeClient, backup: Backup, blob: Blob, file: Path) -> None:
    """Download a file, unless it is there and intact."""
    if file.is_file() and file_digest(file) == blob.digest:
        return
    while not client.api.post({"sources": list(backup.holders)}, *_route(blob))["done"]:
        pass  # each request waits, and continues the transfer
    make_directory(file.parent)
    draft, digest = file.with_name(".kairos-download"), hashlib.sha256()
    try:
        with open(draft, "wb", opener=private) as output:
            for piece in client.api.download(*_route(blob)):
                digest.update(piece)
                output.write(piece)
        if digest.hexdigest() != blob.digest:
            raise ControlError(f"the download of {file.name} does not match its hash")
        commit(draft, file)
    finally:
        draft.unlink(missing_ok=True)


def exported_backups(directory: Path, claim: str) -> dict[Record, Path]:
    """Return a claim's backups in an export, with their repositories. `directory` may also be a part of the export."""
    places = [directory, *(each for depth in range(1, 4) for each in directory.glob("/".join(["*"] * depth)))]
    found = {record: place for place in places for record in _records(place) if record.claim == claim}
    if not found:
        raise ControlError(
            f"{directory} has no complete backup of {claim}. Name the directory of: kairos volume export"
        )
    return found


@contextmanager
def uploaded(client: VolumeClient, record: Record, repository: Path) -> Iterator[None]:
    """Let the agent or bridge serve the files of an exported backup. They stay for a day if the block fails."""
    listed, progress = repository / f"kairos/{record.id}.list", Progress()
    with disk_errors(f"read the export {repository}"):
        _upload(client, record.files, listed)
        files = parse_files(listed.read_bytes())
        for done, (path, blob) in enumerate(files.items()):
            progress.report(f"Uploading: {done * 10 // len(files) * 10} % of {len(files)} files")
            _upload(client, blob, _place(repository, path))
    yield
    with suppress(ControlError):
        for blob in (record.files, *files.values()):
            client.api.delete(*_route(blob))


def _upload(client: VolumeClient, blob: Blob, path: Path) -> None:
    if not path.is_file() or file_digest(path) != blob.digest:
        raise ControlError(f"{path} is missing or damaged. Use another backup, or another copy of the export")
    offset, data = 0, b""
    with path.open("rb") as file:
        while (
            offset := client.api.put({"offset": offset, "data": b64encode(data).decode()}, *_route(blob))["offset"]
        ) < blob.size:
            file.seek(offset)
            if not (data := file.read(PIECE)):
                raise ControlError(f"{path} has changed during the upload. Try again")


def _records(repository: Path) -> Iterator[Record]:
    for file in sorted(repository.glob("kairos/*.json")):
        with suppress(OSError, ValueError, ProtocolError):
            yield Record.from_json(json.loads(file.read_bytes()))


def _rank(path: str) -> int:
    kind = path.partition("/")[0]
    return _ORDER.index(kind) if kind in _ORDER else 0


def _place(repository: Path, path: str) -> Path:
    kind, _, name = path.partition("/")
    return repository / (f"data/{name[:2]}/{name}" if kind == "data" else path)


def _route(blob: Blob) -> tuple[str, ...]:
    return "volume-files", blob.digest, str(blob.size)
