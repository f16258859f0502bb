"""The signed description of a backup (its record), and the list of its files. No I/O.

    record = {"text": JSON text, "signature": Ed25519("kairos volume backup 1" | text), in hexadecimal}
    list   = one line for each file of the restic repository: PATH SHA-256 SIZE

A list names a complete repository with one snapshot. Backups of the same repository share most of their files.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core import Drop, Identity, PeerId, ProtocolError
from kairos_core.crypto.identity import is_signed_by
from kairos_sdk.blobs.store import Blob
from kairos_sdk.peers.messages import number
from kairos_sdk.text import clean
from kairos_volumes.volume import MISSING_FILES

PASSWORD_CONTEXT = b"kairos volume password 1"
"""The context with which a repository's password is sealed."""

MAX_TEXT = 2048
MAX_LIST = 32_000_000
"""Bytes of a list: about 220,000 files, or 3.5 TB."""

SMALL_LOSS = 64_000
"""Bytes that a small volume may lose without a break in its data, unless it is then empty."""

CLAIM = re.compile(r"[a-z0-9][-a-z0-9]{0,62}/[a-z0-9][-.a-z0-9]{0,252}")
"""A claim as NAMESPACE/NAME. It is safe as a relative path."""

PATH = re.compile(r"config|(data|index|keys|locks|snapshots)/[0-9a-f]{64}")
"""The files of a repository. Source: restic's manual, "References", "Repository Layout"."""

_TOKEN = re.compile(r"[0-9a-z][-0-9a-z]{0,63}")
_CONTEXT = b"kairos volume backup 1"
_TEXTS = ("claim", "uid", "repository", "order")
_OPTIONAL_TOKENS = ("group", "directory", "last_good", "before_break", "after_restore")
_OPTIONAL_TEXTS = ("missing", "break_reason")


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """One backup of a volume. It contains no secret that other machines could read.

    `uid` is that of the claim. `size` counts the bytes of the volume's files. `password` is sealed for `recipient`, the
    operator key or the token's key. `live` says why the files may be from different moments; empty if consistent.
    `order` is the ID of the order that asked for the backup, if any. A stored record may lack the fields after it.
    """

    claim: str
    uid: str
    author: PeerId
    machine: str
    repository: str
    files: Blob
    time: int
    size: int
    recipient: PeerId
    password: bytes = field(repr=False)
    live: str = ""
    frozen_ms: int = 0
    order: str = ""
    group: str = ""
    """The ID that the backups of several claims share if they are from one moment."""
    read_ms: int = 0
    """When restic began its last pass, in Unix milliseconds. `time` is later, and never goes back with the clock."""
    clock: int = 0
    """The Unix time on the node's clock, if that has gone back, so that `time` had to be later."""
    missing: str = ""
    """What an incomplete backup lacks."""
    has_dump: bool = False
    """True if the pod's backup command has run in place of the freeze."""
    directory: str = ""
    """Changes when the volume's directory or its file system is created again."""
    last_good: str = ""
    """The ID of the last earlier backup that was good for all claims of the group."""
    break_reason: str = ""
    """Why the data does not continue that of the backup `before_break`. Both stay set until the operator decides."""
    before_break: str = ""
    after_restore: str = ""
    """The ID of the last order that had restored or moved the volume, which shows their sequence without a clock."""
    text: str = field(default="", repr=False)
    signature: str = field(default="", repr=False)

    @property
    def digest(self) -> str:
        """The hash of the signed text. A node cannot give a new record the name of an old one."""
        return hashlib.sha256(self.text.encode()).hexdigest()

    @property
    def id(self) -> str:
        """The name of the backup in commands."""
        return self.group or self.digest[:8]

    @property
    def date(self) -> int:
        """When the backup was taken. Use `time` only to order backups: it stays ahead after a clock that was ahead."""
        return self.clock or self.time

    @property
    def is_good(self) -> bool:
        """True if the backup is complete, and is consistent or has a dump."""
        return not self.missing and (self.has_dump or not self.live)

    def sign(self, identity: Identity) -> Record:
        """Return this record with its author's signature."""
        content = {name: getattr(self, name) for name in (*_TEXTS, "machine", "time", "size", "live", "frozen_ms")}
        content |= {"author": str(self.author), "recipient": str(self.recipient), "password": self.password.hex()}
        optional = (*_OPTIONAL_TOKENS, *_OPTIONAL_TEXTS, "has_dump", "read_ms", "clock")
        content |= {name: getattr(self, name) for name in optional if getattr(self, name)}
        text = json.dumps(content | {"files": [self.files.digest, self.files.size]}, separators=(",", ":"))
        return replace(self, text=text, signature=identity.sign(_CONTEXT + text.encode()).hex())

    def to_json(self) -> dict[str, str]:
        """Return the signed record in JSON types."""
        return {"text": self.text, "signature": self.signature}

    @staticmethod
    def from_json(value: object) -> Record:
        """Parse a record and verify its signature, but not that the author has the volume. Raises ProtocolError."""
        try:
            return _parse(value)
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            raise ProtocolError(Drop.MALFORMED, "the record of a volume's backup") from None


def _parse(value: object) -> Record:
    if not isinstance(value, Mapping) or len(text := value["text"]) > MAX_TEXT:
        raise ValueError
    content = json.loads(text)
    optional: dict[str, Any] = {name: content.get(name, "") for name in _OPTIONAL_TOKENS}
    if not all(token == "" or is_token(token) for token in optional.values()):
        raise ValueError
    optional |= {name: clean(content.get(name, ""), 200) for name in _OPTIONAL_TEXTS}
    if content["live"].startswith(MISSING_FILES) and not optional["missing"]:
        optional["missing"] = clean(content["live"].removeprefix(MISSING_FILES), 200) or "unreadable files"
    record = Record(
        **{name: content[name] for name in _TEXTS},
        **optional,
        read_ms=number(content, "read_ms") if "read_ms" in content else 0,
        clock=min(number(content, "clock"), 1 << 35) if "clock" in content else 0,
        has_dump=content.get("has_dump") is True,
        author=PeerId.parse(content["author"]),
        machine=clean(content["machine"]),
        files=read_blob(content["files"]),
        time=min(number(content, "time"), 1 << 35),
        size=number(content, "size"),
        recipient=PeerId.parse(content["recipient"]),
        password=bytes.fromhex(content["password"]),
        live=clean(content["live"], 200),
        frozen_ms=number(content, "frozen_ms"),
        text=text,
        signature=value["signature"],
    )
    is_named = CLAIM.fullmatch(record.claim) and all(
        map(is_token, (record.uid, record.repository, record.order or "0"))
    )
    is_signed = is_signed_by(record.author, _CONTEXT + text.encode(), bytes.fromhex(record.signature))
    if not (is_named and is_signed and record.files.size <= MAX_LIST):
        raise ValueError
    return record


def latest_date(time: int, clock: int, before: float, unix_now: float) -> int:
    """Return the record's `time` or `clock`, whichever counts for an order to forget the backups `before` a time.

    The node's clock may have been behind, so it counts only if `time` is still in the future.
    """
    is_behind = unix_now < before - 3600  # this machine then cannot tell what the future is
    return clock if clock and unix_now < time and not is_behind else time


def has_shrunk(before: int, after: int) -> bool:
    """Return True if most of a volume's bytes have vanished between two backups."""
    return 2 * after < before and (before - after >= SMALL_LOSS or after == 0)


def is_token(value: object) -> bool:
    """Return True for a UID or a random ID. It is safe as a file name."""
    return isinstance(value, str) and bool(_TOKEN.fullmatch(value))


def read_blob(value: object) -> Blob:
    """Parse `[SHA-256, size]`. Raises ProtocolError."""
    if not isinstance(value, list) or len(value) != 2:
        raise ProtocolError(Drop.MALFORMED, "the hash or size of a file is invalid")
    return Blob(*value)


def read_peers(value: object) -> list[PeerId]:
    """Parse a list of up to 16 peer IDs. Raises ProtocolError."""
    try:
        return [PeerId.parse(each) for each in value[:16]]  # type: ignore[index]
    except ValueError, TypeError, LookupError, AttributeError:
        raise ProtocolError(Drop.MALFORMED, "a list of machines") from None


def format_files(files: Mapping[str, Blob]) -> bytes:
    """Return the list of a repository's files."""
    return "".join(f"{path} {blob.digest} {blob.size}\n" for path, blob in sorted(files.items())).encode()


def parse_files(content: bytes) -> dict[str, Blob]:
    """Return the files in a list, by their path in the repository. Raises ProtocolError."""
    files = {}
    try:
        for line in content.decode().splitlines():
            path, digest, size = line.split(" ")
            if not PATH.fullmatch(path) or not path.endswith(("config", digest)):
                raise ValueError
            files[path] = Blob(digest, int(size))
    except ValueError:
        raise ProtocolError(Drop.MALFORMED, "the list of a backup's files") from None
    return files
