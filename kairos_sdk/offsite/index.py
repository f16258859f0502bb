"""The authenticated list of the complete backups in a copy outside the cluster.

    cluster-UID/                          everything that one cluster writes
    cluster-UID/indexes/KIND/NUMBER.json  the indexes of one plugin, such as `datastore` or `volumes`

In this module, a `cluster_uid` is the name of a copy, as `claim_copy` and `list_clusters` return it. For a rebuilt
cluster, that is its UID with a suffix: see `kairos_sdk.offsite.ownership`.

A writer calls `read_index`, uploads what is missing, and calls `write_index`. Only then may it delete files. Each index
is a new file, so an interrupted run leaves the previous one valid, and nothing needs the right to delete.

Anybody can encrypt a backup for the operator key, so a restore must accept only files that a valid index names. An
index has an HMAC-SHA256, whose key is derived from the private operator key and a salt. Writers get that key in
`p2p.offsite.index_key`. The index contains the salt, so a restore needs only the operator key.
In a network without that key, the token's key takes its place.

An index is `{"salt", "hmac", "index"}`. It is authenticated, but not encrypted. `index.files` has the size and the
SHA-256 of each file. `index.content.backups` lists the backups, newest first, with Unix times:

    datastore  `id`, `file`, `time`; `scope`, the network that has taken it; `is_external`, if it lacks the objects
    volumes    `time`, when it was copied; `record.text`, its description as JSON text, which its node has signed
"""

from __future__ import annotations

import asyncio
import hmac
import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core.crypto.identity import Identity
from kairos_core.interfaces.job import JobHost
from kairos_core.settings import SecretStr
from kairos_sdk.backup_keys import token_key
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.store import Store, StoredFile, is_valid_name
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.text import clean

MAX_SIZE = 64 * 1024 * 1024
"""Bytes in an index. That is about 300,000 files, or 5 TB of volumes."""

MAX_REFUSED = 200
"""Invalid indexes that a search reads before it gives up."""

KEPT = 3
"""Indexes that `delete_old_indexes` leaves. The older ones help if the newest is damaged."""

_PURPOSE = "offsite index"
_SALT_PURPOSE = "offsite salt"
_FORMAT = 1
_CLUSTER = "cluster-"
_UID = re.compile(r"[A-Za-z0-9_-]{1,100}")
_NETWORK = re.compile(r"_[0-9a-f]{16}$")
_NAME = re.compile(r"[0-9]{12}\.json")
_KEY = re.compile(r"([0-9a-f]{32}):([0-9a-f]{64})")
# The authenticated text is cut out instead of parsed, so that no JSON parser sees a forged file.
_HEAD = re.compile(rb'\{"salt": "([0-9a-f]{32})", "hmac": "([0-9a-f]{64})", "index": ')
_TAIL = b"}\n"


@dataclass(frozen=True, slots=True)
class IndexKey:
    """The secret that authenticates indexes, and the salt from which the operator can derive it again."""

    salt: bytes
    secret: bytes = field(repr=False)

    @classmethod
    def derive(cls, operator: Identity, salt: bytes | None = None) -> IndexKey:
        """Derive the key from the private operator key. Without `salt`, it is a new key.

        A writer cannot read indexes with another salt, so it needs the key from `of_cluster`.
        """
        salt = salt or os.urandom(16)
        return cls(salt, operator.secret(_PURPOSE, salt))

    @classmethod
    def of_cluster(cls, operator: Identity, cluster_uid: str) -> IndexKey:
        """Return the key for a cluster's writers. It is the same after each setup, so they continue an existing copy.

        Another operator key gives another salt, which keeps the earlier indexes and their backups from expiring.
        """
        return cls.derive(operator, operator.secret(_SALT_PURPOSE, cluster_uid.encode())[:16])

    @classmethod
    def from_settings(cls, settings: OffsiteSettings) -> IndexKey:
        """Return the key in `p2p.offsite.index_key`. Raises OperationError."""
        secret = settings.index_key.get_secret_value() if settings.index_key else ""
        match = _KEY.fullmatch(f"{settings.salt}:{secret}")
        if not secret:
            raise OperationError("p2p.offsite has no index_key for the operator key. Run: kairos backup mirror")
        if not match:
            raise OperationError("the salt or index_key of p2p.offsite is invalid. Run `kairos backup mirror` again")
        return cls(bytes.fromhex(match[1]), bytes.fromhex(match[2]))

    def to_settings(self) -> dict[str, str]:
        """Return the keys of `p2p.offsite` for this key. They include the secret."""
        return {"salt": self.salt.hex(), "index_key": self.secret.hex()}


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """The files that one plugin has copied for one cluster."""

    cluster_uid: str
    """The name of the copy."""
    kind: str
    time: float
    """The Unix time of writing. Show its age before a restore: the provider can withhold newer indexes."""
    files: Mapping[str, StoredFile]
    """By their full names in the store."""
    content: Mapping[str, Any] = field(default_factory=dict)
    """The plugin's own description of its backups, as JSON values. It is not encrypted."""
    number: int = 0
    """Orders the indexes. `write_index` sets it."""
    salt: bytes = b""
    """The salt of its key. `write_index` sets it."""

    @property
    def kubernetes_uid(self) -> str:
        """The UID that Kubernetes reports. The copies of a cluster and of its rebuilds have the same one."""
        return _NETWORK.sub("", self.cluster_uid)


@dataclass(frozen=True, slots=True)
class IndexSearch:
    """The newest valid index, if any, and the names of newer ones that are damaged, forged or have another key.

    If some were refused, the files that the index lacks may still be needed, so do not delete them.
    """

    index: Index | None
    refused: tuple[str, ...] = ()

    def explain_limit(self) -> str:
        """Return advice if the search has ended at its limit, so that it may have missed a valid index. Else ""."""
        if self.index is not None or len(self.refused) < MAX_REFUSED:
            return ""
        return _too_many(self.refused[MAX_REFUSED - 1])


def cluster_directory(cluster_uid: str) -> str:
    """Return the only directory in which a cluster may write or delete. Raises OperationError.

    A new, empty cluster with the same configuration has another UID, so it cannot expire the copy of a lost one.
    """
    if not _UID.fullmatch(cluster_uid):
        raise OperationError(f"'{clean(cluster_uid)}' is not a valid UID of a cluster")
    return _CLUSTER + cluster_uid


async def list_clusters(store: Store) -> list[str]:
    """Return the names of the copies that have a directory. Only `read_index` shows whether one is genuine."""
    uids = (each.removeprefix(_CLUSTER) for each in await store.directories() if each.startswith(_CLUSTER))
    return list(filter(_UID.fullmatch, uids))


def with_index_key(settings: OffsiteSettings, host: JobHost) -> OffsiteSettings:
    """Return a writer's settings. In a network without an operator key, a missing index key comes from the token."""
    if settings.index_key or host.operator is not None:
        return settings
    key = IndexKey.of_cluster(token_key(host), "")
    return replace(settings, salt=key.salt.hex(), index_key=SecretStr(key.secret.hex()))


async def read_index(store: Store, cluster_uid: str, kind: str, keys: IndexKey | Sequence[Identity]) -> IndexSearch:
    """Find the newest valid index, with a writer's key or with private operator keys. Raises OperationError."""
    refused: list[str] = []
    for name in (await _names(store, cluster_uid, kind))[:MAX_REFUSED]:
        data = await store.read(name, MAX_SIZE) or b""
        if index := await asyncio.to_thread(decode_index, data, name, keys):
            return IndexSearch(index, tuple(refused))
        refused.append(name)
    return IndexSearch(None, tuple(refused))


async def write_index(store: Store, index: Index, key: IndexKey, previous: Index | None) -> Index:
    """Write an index after all of its files, and return it with its number. Raises OperationError.

    `previous` is the result of `read_index`.
    """
    # The time orders indexes whose writers cannot read each other's. The previous number covers a clock that was ahead.
    number = max(int(index.time), previous.number + 1 if previous else 1)
    taken = set(await _names(store, index.cluster_uid, index.kind))
    while _name(index.cluster_uid, index.kind, number) in taken:
        number += 1
    name = _name(index.cluster_uid, index.kind, number)
    later = sorted((each for each in taken if each > name), reverse=True)
    if len(later) >= MAX_REFUSED:  # no search would reach the new index
        raise OperationError(_too_many(later[-1]))
    data = await asyncio.to_thread(encode_index, index, number, key)
    written = await asyncio.to_thread(decode_index, data, name, key)
    if written is None:
        raise OperationError(f"the index names a file outside {cluster_directory(index.cluster_uid)}")
    if len(data) > MAX_SIZE:
        raise OperationError(f"the copy has too many files for one index: {len(index.files)}")
    if not await store.verify(name, await store.write(name, data)):
        raise OperationError(f"{store.destination} has accepted {name}, but does not return it. Check its disk")
    return written


async def delete_old_indexes(store: Store, newest: Index) -> None:
    """Delete the indexes before the result of `write_index`, except the last few. Raises OperationError."""
    own = _name(newest.cluster_uid, newest.kind, newest.number)
    older = [name for name in await _names(store, newest.cluster_uid, newest.kind) if name < own]
    for name in older[KEPT - 1 :]:
        head = _HEAD.match(await store.read(name, MAX_SIZE) or b"")
        # An index with another salt may be the only way to backups for an earlier operator key.
        if head and head[1].decode() == newest.salt.hex():
            await store.delete(name)


def encode_index(index: Index, number: int, key: IndexKey) -> bytes:
    """Return the content of an index's file."""
    fields = {
        "format": _FORMAT,
        "cluster_uid": index.cluster_uid,
        "kind": index.kind,
        "number": number,
        "time": index.time,
        "content": index.content,
        "files": {name: [file.size, file.sha256] for name, file in index.files.items()},
    }
    body = json.dumps(fields).encode()
    head = f'{{"salt": "{key.salt.hex()}", "hmac": "{_hmac(key, body)}", "index": '
    return head.encode() + body + _TAIL


def decode_index(data: bytes, name: str, keys: IndexKey | Sequence[Identity]) -> Index | None:
    """Return an index if it is authentic, and was written under this name. Raises OperationError for a later format."""
    head = _HEAD.match(data)
    if not head or not data.endswith(_TAIL):
        return None
    salt = bytes.fromhex(head[1].decode())
    body = data[head.end() : -len(_TAIL)]
    candidates = [keys] if isinstance(keys, IndexKey) else [IndexKey.derive(each, salt) for each in keys]
    if not any(key.salt == salt and hmac.compare_digest(_hmac(key, body), head[2].decode()) for key in candidates):
        return None
    try:
        index = _parse(json.loads(body), salt)
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return None
    directory = f"{cluster_directory(index.cluster_uid)}/"
    if not all(each.startswith(directory) and is_valid_name(each) for each in index.files):
        return None
    # A copy under another name would pass an old index off as new, or as that of another cluster.
    return index if name == _name(index.cluster_uid, index.kind, index.number) else None


def _parse(fields: Mapping[str, Any], salt: bytes) -> Index:
    if fields["format"] != _FORMAT:
        raise OperationError("a later version of Kairos has written the copy's index. Upgrade Kairos on this machine")
    return Index(
        cluster_uid=str(fields["cluster_uid"]),
        kind=str(fields["kind"]),
        time=float(fields["time"]),
        files={name: StoredFile(int(size), str(digest)) for name, (size, digest) in fields["files"].items()},
        content=dict(fields["content"]),
        number=int(fields["number"]),
        salt=salt,
    )


def _too_many(first: str) -> str:
    return (
        f"{MAX_REFUSED} or more invalid indexes hide the earlier ones. Unless they are for another operator key, they "
        f"are forged: move {first} and the later files out of that directory"
    )


def _hmac(key: IndexKey, body: bytes) -> str:
    return hmac.digest(key.secret, body, "sha256").hex()


def _directory(cluster_uid: str, kind: str) -> str:
    return f"{cluster_directory(cluster_uid)}/indexes/{kind}/"


def _name(cluster_uid: str, kind: str, number: int) -> str:
    return f"{_directory(cluster_uid, kind)}{number:012d}.json"


async def _names(store: Store, cluster_uid: str, kind: str) -> list[str]:
    """Return the names of the indexes, newest first."""
    directory = _directory(cluster_uid, kind)
    names = await store.files(directory)
    return sorted((each for each in names if _NAME.fullmatch(each.removeprefix(directory))), reverse=True)
