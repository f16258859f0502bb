"""Writes backups to a directory as plain restic repositories, and reads them from there.

An export only adds files, so each run adds a snapshot, and an interrupted run damages nothing.
"""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import groupby
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option
from kairos_app.cli.output import print_line
from kairos_core import ControlError, KairosError, ProtocolError
from kairos_core.system.files import commit
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.files import file_digest, make_directory, private, write_file
from kairos_volumes.catalog.backups import Backup, Document
from kairos_volumes.catalog.export_plan import gap_of, reason_for_no_backup, wanted_ids, warnings_of
from kairos_volumes.catalog.layout import list_of, placed, record_of, repository_of
from kairos_volumes.catalog.origins import Origins, by_claim, has_name
from kairos_volumes.cli.bucket_repositories import record_in_bucket
from kairos_volumes.cli.client import VolumeClient, parse_claim, password_of
from kairos_volumes.cli.downloads import FilesProgress, download, route_of
from kairos_volumes.cli.path_type import PathParamType, is_bucket
from kairos_volumes.cli.survey import survey
from kairos_volumes.record import Record, parse_files

PIECE = 750_000
"""Bytes per upload request. In base64, they must fit into the 1 MiB that the route accepts."""


@click.command()
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option("--claim", callback=parse_claim, metavar="CLAIM", help="Export only this claim.")
@click.option("--backup", "name", metavar="ID", help="Export this backup, of all claims that share its ID.")
@api_option
def export(directory: Path, claim: str | None, name: str | None, api: str | None) -> None:
    """Copy the newest backup of each volume to a directory, as encrypted restic repositories.

    The last good backup is copied too, if that is another one. The command fails if a volume is missing in the export.
    Run it again to add newer backups: only new files are copied.
    """
    client = VolumeClient(api)
    origins, backups, unlisted = survey(client, claim or "")
    latest = by_claim(backups)
    run = _Export(client, origins, directory)
    if name is not None:
        run.copy_named(latest, name, has_all=claim is not None)
    else:
        run.copy_newest(latest)
    if claim and origins.volumes.get(claim, {}).get("group"):
        print_line(
            f"{claim}: warning: its pods use other claims too, which a restore needs. To export them, omit --claim"
        )
    if run.failed:
        raise ControlError(
            f"the export of {', '.join(sorted(run.failed))} is incomplete. To continue, fix the cause and run it "
            "again. See: kairos volume list"
        )
    if unlisted and name is None:
        raise ControlError(f"the export may lack volumes, because they could not be listed: {unlisted}")
    if not run.has_copied:
        raise ControlError("no backup was exported. See: kairos volume list")


class _Export:
    """One run of the command. `failed` are the claims whose export is incomplete."""

    def __init__(self, client: VolumeClient, origins: Origins, directory: Path) -> None:
        self.failed: set[str] = set()
        self.has_copied = False
        self._client = client
        self._origins = origins
        self._directory = directory

    def copy_newest(self, latest: Mapping[str, Sequence[Backup]]) -> None:
        wanted = wanted_ids(self._origins, latest)
        for claim in sorted({*self._origins.volumes, *latest}):
            exported = self._copy_claim(claim, latest.get(claim, ()), wanted.get(claim, set()))
            if volume := self._origins.volumes.get(claim):
                self._check(volume, exported)

    def copy_named(self, latest: Mapping[str, Sequence[Backup]], name: str, *, has_all: bool) -> None:
        backups = [each for claim in latest for each in latest[claim]] if has_all else self._search(latest, name)
        if not (found := self._origins.named(backups, name)):
            raise ControlError(f"no online machine has the backup {name!a}. See: kairos volume list CLAIM")
        for backup in found:
            if not self._origins.is_credible(backup):
                print_line(f"{backup.record.claim}: warning: {_not_by_owner(backup, self._origins)}")
            if not self._copy(backup):
                self.failed.add(backup.record.claim)
        claims = {each.record.claim for each in found}
        groups = {self._origins.volumes.get(each.record.claim, {}).get("freeze_group") for each in found}
        for claim, volume in self._origins.volumes.items():
            if claim not in claims and volume.get("freeze_group") and volume["freeze_group"] in groups:
                print_line(
                    f"{claim}: warning: it belongs to the same pods, but no online machine has its backup {name}"
                )

    def _search(self, claims: Iterable[str], name: str) -> list[Backup]:
        """Return the backups with a name. Each claim costs a request to all machines, and a group has one namespace."""
        found: list[Backup] = []
        for _, neighbors in groupby(sorted(claims), key=lambda claim: claim.partition("/")[0]):
            for claim in neighbors:
                found += [each for each in self._client.backups(claim) if has_name(each, name)]
                if any(self._origins.is_credible(each) and not each.record.group for each in found):
                    return found
            if any(map(self._origins.is_credible, found)):
                break
        return found

    def _copy_claim(self, claim: str, latest: Sequence[Backup], ids: set[str]) -> list[Backup]:
        """Export the credible backups of a claim that have these IDs. Return those that are now in the directory."""
        if doubtful := next((each for each in latest if not self._origins.is_credible(each)), None):
            options = f"--claim {claim} --backup {doubtful.record.digest[:24]}"
            print_line(f"{claim}: skipped: {_not_by_owner(doubtful, self._origins)}. To export it, use: {options}")
        backups = [each for each in latest if self._origins.is_credible(each)]
        if not ids <= {each.record.id for each in backups}:
            backups = [each for each in self._client.backups(claim) if self._origins.is_credible(each)]
        for name in sorted(ids - {each.record.id for each in backups}):
            print_line(f"{claim}: warning: a restore may need its backup {name}, which no online machine has")
        exported = []
        for backup in reversed([each for each in backups if each.record.id in ids]):
            if self._copy(backup):
                exported.append(backup)
            elif self._origins.is_by_owner(backup):  # or any member could make every export fail
                self.failed.add(claim)
        return exported

    def _check(self, volume: Document, exported: Sequence[Backup]) -> None:
        claim = volume["claim"]
        if reason := reason_for_no_backup(volume):
            outcome = "gets no new backups" if exported else "not exported"
            print_line(f"{claim}: {outcome}, because {reason}")
        elif gap := gap_of(volume, exported):
            print_line(f"{claim}: missing in the export: {gap}")
            self.failed.add(claim)
        else:
            for warning in warnings_of(volume, exported, time.time()):
                print_line(f"{claim}: warning: {warning}")

    def _copy(self, backup: Backup) -> bool:
        """Export a backup, and print the result. Return True on success."""
        record = backup.record
        repository = self._directory / repository_of(record)
        try:
            with disk_errors(f"write to {repository}"):
                _export(self._client, backup, repository)
        except KairosError as error:
            print_line(f"{record.claim}: cannot export the backup {record.id}: {error}")
            return False
        print_line(f"{record.claim}: the backup {self._origins.describe(backup)} is in {repository}")
        self.has_copied = True
        return True


def _not_by_owner(backup: Backup, origins: Origins) -> str:
    author = origins.names.get(str(backup.record.author), backup.record.author)
    if origins.is_of_deleted_claim(backup):
        return f"the backup {backup.record.id} is from the deleted claim of this name, on {author}"
    return f"the backup {backup.record.id} is from {author}, which is not known to have had this volume"


@click.command()
@click.argument("repository", type=PathParamType(exists=True, file_okay=False, path_type=Path))
def password(repository: str | Path) -> None:
    """Print the restic password of a repository in an export or the outside copy.

    REPOSITORY is a directory, or s3:ENDPOINT/BUCKET/PATH as for restic. This needs only the operator key. If the
    network had none, it needs the cluster's file or a running bridge.
    """
    if is_bucket(repository):
        record = record_in_bucket(str(repository))
    elif (found := next(_records(Path(repository)), None)) is not None:
        record = found
    else:
        raise ControlError(f"{repository} is not an exported repository. Those are at DIRECTORY/NAMESPACE/CLAIM/NAME")
    print_line(password_of(record, ApiClient()).decode(errors="replace"))


def _export(client: VolumeClient, backup: Backup, repository: Path) -> None:
    record = backup.record
    listed = repository / list_of(record)
    _download(client, backup, record.files, listed, FilesProgress(record.claim))
    files = placed(parse_files(listed.read_bytes()))
    config = repository / "config"  # the only file whose name is not its hash
    if config.exists() and file_digest(config) != files.get("config", record.files).digest:
        raise ControlError(f"{config} is damaged, or the backup is forged. Export to another directory")
    progress = FilesProgress(record.claim, files.values())
    for path, blob in files.items():
        _download(client, backup, blob, repository / path, progress)
    write_file(repository / record_of(record), json.dumps(record.to_json()).encode())


def _download(client: VolumeClient, backup: Backup, blob: Blob, file: Path, progress: FilesProgress) -> None:
    """Download a file, unless it is there and intact."""
    if file.is_file() and file_digest(file) == blob.digest:
        progress.skip(blob)
        return
    make_directory(file.parent)
    draft = file.with_name(".kairos-download")
    try:
        with open(draft, "wb", opener=private) as output:
            output.writelines(download(client, backup, blob, progress))
        commit(draft, file)
        progress.add(blob)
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
    listed = repository / list_of(record)
    with disk_errors(f"read the export {repository}"):
        upload(client, record.files, listed)
        files = placed(parse_files(listed.read_bytes()))
        progress = FilesProgress("Uploading", files.values())
        for path, blob in files.items():
            upload(client, blob, repository / path)
            progress.add(blob)
    yield
    with suppress(ControlError):
        for blob in (record.files, *files.values()):
            client.api.delete(*route_of(blob))


def is_uploaded(client: VolumeClient, blob: Blob) -> bool:
    """Return True if the agent or bridge has a file from an earlier upload."""
    return bool(client.api.put({"offset": 0, "data": ""}, *route_of(blob))["offset"] >= blob.size)


def upload(client: VolumeClient, blob: Blob, path: Path) -> None:
    """Pass a file of a backup to the agent or bridge. Raises KairosError or OSError."""
    if not path.is_file() or file_digest(path) != blob.digest:
        raise ControlError(f"{path} is missing or damaged. Use another backup, or another copy of the export")
    offset = 0
    data = b""
    with path.open("rb") as file:
        while (
            offset := client.api.put({"offset": offset, "data": b64encode(data).decode()}, *route_of(blob))["offset"]
        ) < blob.size:
            file.seek(offset)
            if not (data := file.read(PIECE)):
                raise ControlError(f"{path} has changed during the upload. Try again")


def _records(repository: Path) -> Iterator[Record]:
    for file in sorted(repository.glob("kairos/*.json")):
        with suppress(OSError, ValueError, ProtocolError):
            yield Record.from_json(json.loads(file.read_bytes()))
