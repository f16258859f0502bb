"""Keeps the files that signed values name, such as pushed images, in the copy outside the cluster.

The release of Kubernetes is among them if the masters keep it.

    cluster-UID/setup/SALT/NAME.age   one file, in the format of a backup

Their index has {"spans": {file: [first serial, last serial or null]}, "supersedes"}. A file stays while the copy has a
backup within its span. `supersedes` is that of `RebuildState`.
With "has_release", the files include the Kubernetes of the newest backup.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import re
import secrets
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kairos_core import JobHost, ProtocolError
from kairos_core.agent.state_files import plugin_directory
from kairos_fleet.backup.packing import pack_files
from kairos_fleet.backup.record import Record
from kairos_fleet.files import make_directory
from kairos_fleet.offsite.rebuild_state import RebuildState
from kairos_fleet.restore_requests import REBUILD_PREFIX
from kairos_fleet.settings import NAME
from kairos_sdk.blobs.downloads import Downloads
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.blobs.transfer import Blobs, LocalError
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.offsite.index import Index, IndexKey, cluster_directory, delete_old_indexes, read_index, write_index
from kairos_sdk.offsite.store import Store, StoredFile
from kairos_sdk.offsite_settings import OffsiteSettings

logger = logging.getLogger(__name__)

KIND = "setup"

CHECKPOINT = 120.0
"""Seconds after which a run writes an index. A run that is interrupted loses the uploads since then."""

Span = tuple[int, int | None]

_PLUGIN = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}")


@dataclass(frozen=True, slots=True)
class PluginFile:
    """A file that a signed value names. `plugin` is the name of its directory, and of its peer service."""

    plugin: str
    blob: Blob

    def store_on(self, host: JobHost) -> BlobStore:
        """Return the plugin's store on a machine, without its quota and its pins. Never let it make room."""
        return BlobStore(plugin_directory(host.files_directory, self.plugin), 0)

    def name_in(self, copy: str, key: IndexKey) -> str:
        """Return the file's name in a copy. Its own hash would tell the provider which public images are in use."""
        name = hmac.digest(key.secret, f"file {self.blob.digest}".encode(), "sha256").hex()[:32]
        return f"{_directory(copy, key)}/{name}.age"


def files_of(key: str, named: Sequence[tuple[str, int]]) -> list[PluginFile]:
    """Return the valid files among the hashes and sizes that the signed value with this key names."""
    plugin = key.partition("/")[0]
    files = []
    for digest, size in named if _PLUGIN.fullmatch(plugin) else ():
        with suppress(ProtocolError):
            files.append(PluginFile(plugin, Blob(digest, size)))
    return files


def files_to_copy(host: JobHost) -> list[PluginFile]:
    """Return the files of the signed values that a rebuild of this cluster would sign again.

    Clusters with one token share their signed values, and only a value's plugin knows whose it is.
    """
    files = []
    for key, named in host.named_files().items():
        if not _is_left_out(key, host.me.cluster):
            files += files_of(key, named)
    return files


def _is_left_out(key: str, cluster: str) -> bool:
    from kairos_app.cli.loss_handlers import is_left_out  # noqa: PLC0415 - few values name files

    try:
        return is_left_out(key, cluster, handler=key.partition("/")[0])
    except Exception as error:  # a broken plugin must neither stop the copy, nor lose its files
        logger.warning("the outside copy keeps the files of %s, because its plugin has failed: %r", key, error)
        return False


def next_spans(
    spans: Mapping[str, Span], named: Collection[str], serial: int, kept: Collection[int]
) -> dict[str, Span]:
    """Return the files to keep when the backup `serial` is added. `kept` has the serials of the copy's backups.

    A span includes the first backup after which its file was not named, because the value may have changed in between.
    """
    result: dict[str, Span] = dict.fromkeys(named, (serial, None))
    for name, (first, last) in spans.items():
        end = serial if last is None else last
        if name in named:
            result[name] = min(first, serial), None
        elif any(first <= each <= end for each in kept):
            result[name] = first, end
    return result


class SetupFiles:
    """One run of the writer for the copy with the name `copy`. All methods raise KairosError."""

    def __init__(self, host: JobHost, store: Store, settings: OffsiteSettings, copy: str) -> None:
        self._host = host
        self._store = store
        self._keeps_all = settings.keep_all
        self._key = IndexKey.from_settings(settings)
        self._copy = copy
        self._work = host.files_directory / "fleet" / "outgoing"
        self._index: Index | None = None
        self._expired: Collection[str] = ()
        self._has_written = False
        self._release: Sequence[Blob] = ()
        self._release_store: BlobStore | None = None

    def include_release(self, files: Sequence[Blob], store: BlobStore) -> None:
        """Let `add` also upload the files of Kubernetes. They are in this plugin's `store`, or in that of a peer."""
        self._release = files
        self._release_store = store

    async def add(self, record: Record, kept: Collection[int], *, verifies: bool) -> None:
        """Upload the named files that the copy lacks. With `verifies`, first check the content of a random one."""
        files = files_to_copy(self._host)
        files += [PluginFile(NAME, blob) for blob in self._release]
        named = {each.name_in(self._copy, self._key): each for each in files}
        search = await read_index(self._store, self._copy, KIND, self._key)
        previous = self._index = search.index
        present = await self._store.files(_directory(self._copy, self._key)) if previous else {}
        spans = next_spans(previous.content["spans"] if previous else {}, named, record.serial, kept)
        self._expired = () if search.refused else present.keys() - spans.keys()
        known = previous.files if previous else {}
        stored = {name: each for name, each in known.items() if name in spans}
        doubtful = [name for name, each in stored.items() if present.get(name) != each.size]
        if verifies and stored:
            doubtful.append(secrets.choice(sorted(stored)))
        await self._drop_damaged(stored, doubtful)

        missing = {name: file for name, file in named.items() if name not in stored}
        await self._upload_all(missing, record, stored, spans)
        if missing and (newest := (await read_index(self._store, self._copy, KIND, self._key)).index) != self._index:
            # A master that is cut off writes too. It gives a file the same name, but encrypts it to other bytes.
            self._index = newest
            await self._drop_damaged(stored, missing.keys() & stored.keys())
            await self._upload_all(missing, record, stored, spans)
        await self._write_index(stored, spans)

    async def _drop_damaged(self, stored: dict[str, StoredFile], doubtful: Collection[str]) -> None:
        for name in sorted(set(doubtful)):
            if not await self._store.verify(name, stored[name]):
                del stored[name]

    async def _upload_all(
        self, files: Mapping[str, PluginFile], record: Record, stored: dict[str, StoredFile], spans: Mapping[str, Span]
    ) -> None:
        """Upload the files that `stored` lacks, and add them to it."""
        saved_at = time.monotonic()
        try:
            for name in sorted(files.keys() - stored.keys()):
                if uploaded := await self._upload(name, files[name], record):
                    stored[name] = uploaded
                if time.monotonic() - saved_at > CHECKPOINT:
                    await self._write_index(stored, spans)
                    saved_at = time.monotonic()
        except OperationError:
            with suppress(OperationError):
                await self._write_index(stored, spans)
            raise

    async def delete_expired(self) -> None:
        """Delete the files and indexes that `add` has made obsolete, unless the settings forbid it."""
        if self._keeps_all:
            return
        for name in sorted(self._expired):
            await self._store.delete(name)
        if self._index and self._has_written:
            await delete_old_indexes(self._store, self._index)

    async def _write_index(self, stored: Mapping[str, StoredFile], spans: Mapping[str, Span]) -> None:
        host = self._host
        state = RebuildState.from_json(host.signed_values(REBUILD_PREFIX).get(host.me.cluster))
        content: dict[str, object] = {
            "spans": {name: list(spans[name]) for name in stored},
            "supersedes": list(state.supersedes) if state and not state.is_drill else [],
        }
        if self._release:
            content["has_release"] = True
        previous = self._index
        has_changed = (previous.files, previous.content) != (stored, content) if previous else any(content.values())
        if has_changed:
            unix_now = time.time() + host.clock_offset
            index = Index(cluster_uid=self._copy, kind=KIND, time=unix_now, files=stored, content=content)
            self._index = await write_index(self._store, index, self._key, previous)
            self._has_written = True

    async def _upload(self, name: str, file: PluginFile, record: Record) -> StoredFile | None:
        """Encrypt and upload a file. Return None if no online machine has it, which its plugin reports."""
        plain = BlobStore(self._work / "plain", file.blob.size, self._host.engine)
        packed = self._work / "file.age"
        try:
            with disk_errors(f"use {self._work}"):
                await asyncio.to_thread(delete_tree, self._work, ignore_errors=True)
                await finish_in_thread(make_directory, plain.directory)
                if not await self._fetch(file, plain):
                    return None
            BlobStore(self._work / "room", file.blob.size, self._host.engine).require_room(file.blob)
            blob = await pack_files(plain.directory, record.time, record.recipient, packed)
            return await self._store.put(name, packed, sha256=blob.digest)
        finally:
            await asyncio.to_thread(delete_tree, self._work, ignore_errors=True)

    async def _fetch(self, file: PluginFile, target: BlobStore) -> bool:
        host = self._host
        own = self._release_store if self._release_store and file.blob in self._release else file.store_on(host)
        if await own.is_intact(file.blob):
            target.path(file.blob).symlink_to(own.path(file.blob).absolute())
            return True
        target.require_room(file.blob)
        peers = [each.peer for each in host.cluster_members() if each.alive]
        blobs = Blobs(host, target, service=file.plugin, may_read=lambda *_: False)
        try:
            await Downloads(blobs).complete(file.blob, lambda: blobs.fetch(file.blob, peers))
        except LocalError:
            raise
        except OperationError as error:
            logger.warning("the outside copy lacks a file of %s until the next backup: %s", file.plugin, error)
            return False
        return True


def _directory(copy: str, key: IndexKey) -> str:
    """Each operator key has its own directory, so that the files for a former one do not expire."""
    return f"{cluster_directory(copy)}/{KIND}/{key.salt.hex()[:8]}"
