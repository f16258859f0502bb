"""Reads the backups of volumes from a copy outside the cluster. It accepts only files that a valid index names."""

from __future__ import annotations

import asyncio
import shlex
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from kairos_app.cli.operator_key import preferred_keys, read_operator_keys
from kairos_app.cli.output import print_line, printable
from kairos_core import ControlError, Identity
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, list_clusters, read_index
from kairos_sdk.offsite.store import DamagedFileError, Store, StoredFile
from kairos_sdk.text import format_age
from kairos_volumes.catalog.layout import list_of, placed
from kairos_volumes.cli.client import VolumeClient
from kairos_volumes.cli.downloads import FilesProgress, route_of
from kairos_volumes.cli.export import is_uploaded, upload
from kairos_volumes.offsite.contents import KIND, Contents, repository_in
from kairos_volumes.offsite.restic_copy import download_restic
from kairos_volumes.record import Record, parse_files

_NO_FILE = "0" * 64
"""A hash that no file has."""

_LARGEST_FILE = (1 << 40) - 1
"""The most bytes that an agent accepts as the size of a file."""


def is_outside_copy(directory: Path) -> bool:
    """Return True if `kairos backup mirror` writes to a directory, so that it must not be read as an export."""
    if any(directory.glob(f"cluster-*/{KIND}/*/*/*/kairos")) or any(directory.glob("cluster-*/indexes/*/*.json")):
        return True
    # Its files may have been deleted. But an export has such a directory too, for a namespace like cluster-tools.
    return any(directory.glob("cluster-*/")) and not any(directory.glob("*/*/*/kairos/*.json"))


class OutsideCopy:
    """The backups that any cluster of this operator has copied to a destination. All methods raise KairosError."""

    def __init__(self, destination: Destination, token_key: Identity | None = None) -> None:
        self.destination = destination
        self._token_key = token_key
        self._indexes: dict[Record, Index] = {}
        self._has_invalid_index = False
        self._has_sent_restic = False
        asyncio.run(self._read_indexes())

    @property
    def options(self) -> list[str]:
        """The options of `kairos volume restore` that name this copy."""
        options = ["--from", self.destination.url]
        if self.destination.endpoint:
            options += ["--endpoint", self.destination.endpoint]
        if self.destination.region:
            options += ["--region", self.destination.region]
        if self.destination.ca:
            options += ["--ca", "FILE"]
        return options

    @property
    def claims(self) -> set[str]:
        """The claims that have a backup."""
        return {record.claim for record in self._indexes}

    def claims_of(self, name: str) -> set[str]:
        """Return the claims that have a backup in the copy with this name. "" stands for all copies."""
        return {record.claim for record, index in self._indexes.items() if name in ("", index.cluster_uid)}

    def records(self, claim: str, name: str = "") -> list[Record]:
        """Return the backups of a claim: those in the copy with this name, or else all.

        A rebuilt cluster may be lost before it has copied a volume. The copy of its predecessor still has that.
        """
        records = [record for record in self._indexes if record.claim == claim]
        return [each for each in records if self._indexes[each].cluster_uid == name] or records

    def explain_absence(self, claim: str) -> str:
        """Say why there is no backup of a claim."""
        message = f"{self.destination} has no complete backup of {claim}"
        if self._has_invalid_index:
            message += ". If it was written for an earlier operator key, name that key's file in $KAIROS_OPERATOR_KEY"
        elif not self._indexes:
            message += ". It has no volumes at all: they were left out, were not copied yet, or have been deleted"
        return message

    def require_room(self, client: VolumeClient, records: Sequence[Record]) -> None:
        """Raise ControlError unless the agent or bridge can hold these backups at once. Downloads only their lists.

        Without room, it would delete the first files of a long download to store the last ones.
        """
        with disk_errors("use a temporary file"), tempfile.TemporaryDirectory(prefix="kairos-") as directory:
            blobs = asyncio.run(self._list_files(records, Path(directory) / "file"))
        if not (size := sum(blob.size for blob in blobs if not is_uploaded(client, blob))):
            return
        try:
            # The agent checks the room for a whole file first. It then stores nothing, because the offset is wrong.
            client.api.put({"offset": 1, "data": ""}, *route_of(Blob(_NO_FILE, min(size, _LARGEST_FILE))))
        except ControlError as error:
            claims = ", ".join(record.claim for record in records)
            raise ControlError(f"the backups of {claims} must pass through this computer, but {error}") from None

    @contextmanager
    def uploaded(self, client: VolumeClient, record: Record) -> Iterator[None]:
        """Let the agent or bridge serve the files of a backup. They stay for a day if the block fails."""
        with disk_errors("use a temporary file"), tempfile.TemporaryDirectory(prefix="kairos-") as directory:
            blobs = asyncio.run(self._pass_on(client, record, Path(directory) / "file"))
        yield
        with suppress(ControlError):
            for blob in blobs:
                client.api.delete(*route_of(blob))

    async def _read_indexes(self) -> None:
        keys = [*read_operator_keys(), *filter(None, [self._token_key])]
        preferred = preferred_keys(keys)
        async with Store(self.destination) as store:
            for uid in await list_clusters(store):
                search = await read_index(store, uid, KIND, preferred)
                if not search.index and len(preferred) < len(keys):
                    search = await read_index(store, uid, KIND, keys)
                    if search.index:
                        print_line(f"Warning: a former operator key has signed the volumes of the cluster {uid}.")
                if search.refused:
                    self._has_invalid_index = True
                    warning = f"Warning: {search.refused[0]} is ignored. It is damaged, forged, or for another key."
                    click.echo(printable(warning), err=True)
                if limit := search.explain_limit():
                    click.echo(printable(f"Warning: {limit}."), err=True)
                if index := search.index:
                    age = format_age(time.time() - index.time)
                    print_line(f"The volumes of the cluster {uid} in {self.destination} were last updated {age}.")
                    self._indexes |= {each.record: index for each in Contents.of(index).backups}

    async def _list_files(self, records: Sequence[Record], file: Path) -> set[Blob]:
        blobs: set[Blob] = set()
        async with Store(self.destination) as store:
            for record in records:
                blobs.update((await self._read_list(store, record, file)).values())
        return blobs

    async def _read_list(self, store: Store, record: Record, file: Path) -> dict[str, Blob]:
        """Download the list of a backup's files into `file`, and return them by their paths in the repository."""
        await self._download(store, record, list_of(record), record.files, file)
        return placed(parse_files(await asyncio.to_thread(file.read_bytes)))

    async def _pass_on(self, client: VolumeClient, record: Record, file: Path) -> list[Blob]:
        """Download each file of a backup into `file`, and upload it from there. Return all of them."""
        async with Store(self.destination) as store:
            if not self._has_sent_restic:
                async for program in download_restic(store, self._indexes[record].cluster_uid, file):
                    upload(client, program, file)
                self._has_sent_restic = True
            files = await self._read_list(store, record, file)
            upload(client, record.files, file)
            progress = FilesProgress(f"{record.claim}: downloading", files.values())
            store.on_progress = lambda state: progress.report(state.done, is_waiting=state.is_waiting)
            for path, blob in files.items():
                if is_uploaded(client, blob):  # a repeated command continues
                    progress.skip(blob)
                else:
                    await self._download(store, record, path, blob, file)
                    upload(client, blob, file)
                    progress.add(blob)
        return [record.files, *files.values()]

    async def _download(self, store: Store, record: Record, path: str, blob: Blob, file: Path) -> None:
        index = self._indexes[record]
        name = f"{repository_in(index.cluster_uid, record)}/{path}"
        expected = StoredFile(blob.size, blob.digest)
        try:
            if index.files.get(name) != expected:
                raise DamagedFileError(f"the index does not name {name}")
            await store.get(name, file, expected)
        except OperationError as error:
            message = f"cannot read the backup {record.id} of {record.claim}: {str(error).rstrip('.')}"
            earlier = [each for each in self.records(record.claim, index.cluster_uid) if each.time < record.time]
            if earlier and isinstance(error, DamagedFileError):
                words = ["kairos", "volume", "restore", record.claim, max(earlier, key=lambda each: each.time).id]
                message += f". To use the backup before it: {shlex.join([*words, *self.options])}"
            raise ControlError(message) from None
