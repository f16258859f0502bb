"""The metadata of a backup (its record), signed by the master that took the backup. No I/O.

    signed record = {"text": JSON text, "signature": Ed25519("kairos backup record 1" | text), in hexadecimal}

Any member may pass a record on, so it stays valid after its master and the master's ledger entries are gone.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from functools import lru_cache
from itertools import accumulate
from typing import Any

from kairos_core import Drop, EngineError, Identity, PeerId, ProtocolError, Snapshot
from kairos_core.crypto.identity import is_signed_by
from kairos_fleet.definition.record import read_targets
from kairos_fleet.messages import number
from kairos_sdk.blobs.store import Blob
from kairos_sdk.text import clean

MAX_TEXT = 4096
"""Characters of a record with its signature. All machines refuse a longer one."""

MAX_HOLDERS = 8
"""Holders that are read from a record."""

MAX_OMITTED = 400
"""Characters of the text that names the files that a backup lacks. It must fit into the record."""

MAX_ADOPTED_SERIAL = 1 << 40
"""The highest serial of a former master that another continues. A hostile one must not use up all serials."""

KEY_CONTEXT = b"kairos backup key 1"
"""The context with which a record's `sealed_key` is sealed."""

_RECORD_CONTEXT = b"kairos backup record 1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Break:
    """Names the last backup before the cluster's objects went back in time. It has changes that the cluster has lost.

    `is_outside` is True if it was found only in the copy outside the cluster.
    """

    id: str
    serial: int
    time: int
    is_outside: bool = False

    @staticmethod
    def after(record: Record) -> Break:
        """Return the break that follows a backup."""
        return Break(id=record.id, serial=record.serial, time=record.time)

    @property
    def restore_command(self) -> str:
        """The command that gets the lost objects back."""
        return f"kairos restore DESTINATION --backup {self.id}" if self.is_outside else f"kairos restore {self.id}"

    def to_json(self) -> dict[str, Any]:
        """Return the fields in JSON types."""
        return asdict(self)

    @staticmethod
    def from_json(value: object) -> Break:
        """Parse the result of `to_json`. Raises ValueError."""
        match value:
            case {"id": str(name), "serial": int(serial), "time": int(time), "is_outside": bool(is_outside)}:
                if re.fullmatch("[0-9a-f]{8}", name) and 0 <= time <= 1 << 35:
                    return Break(id=name, serial=serial, time=time, is_outside=is_outside)
        raise ValueError("invalid break")


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The metadata of one backup. It contains no secret that other machines could read.

    `time` is the Unix time on the master, and `interval` the seconds until the next backup. `serial` increases with
    each backup, even if a clock goes back. `scope` identifies the network and its network ID. `sealed_key` is the
    backup's own age key, sealed for `recipient`. `holders` are the members that the master has given a copy.
    `targets` are those of the cluster's definition, or None if the stored record has none.
    `omitted` names what the masters' settings need and the backup lacks.
    `is_manual` is True if the user has asked for the backup.

    `listed_in` names the list in the cluster that has this backup, if any; see `history`. Each backup after a break
    has that as `data_break`, until the user decides. The first one after the decision has it as `ended_break`.
    """

    blob: Blob
    scope: str
    generation: int
    serial: int
    time: int
    interval: int
    master: PeerId
    snapshot: Snapshot
    recipient: PeerId
    sealed_key: bytes = field(repr=False)
    holders: tuple[PeerId, ...] = ()
    targets: Mapping[str, Any] | None = field(default=None, hash=False, repr=False)
    omitted: str = ""
    is_manual: bool = False
    listed_in: str = ""
    data_break: Break | None = None
    ended_break: Break | None = None
    text: str = field(default="", repr=False)
    signature: str = field(default="", repr=False)

    @property
    def id(self) -> str:
        """The name of the backup in commands: the start of its SHA-256."""
        return self.blob.digest[:8]

    @property
    def rank(self) -> tuple[int, int, str]:
        """The key that sorts backups from oldest to newest.

        The cluster generation comes first, so a replaced master that still runs never has the newest backup.
        """
        return self.generation, self.serial, self.blob.digest

    def sign(self, identity: Identity) -> Record:
        """Return this backup metadata with the master's signature."""
        content = {
            "digest": self.blob.digest,
            "size": self.blob.size,
            **{name: getattr(self, name) for name in ("scope", "generation", "serial", "time", "interval")},
            "master": str(self.master),
            "snapshot": self.snapshot.to_json(),
            "recipient": str(self.recipient),
            "sealed_key": self.sealed_key.hex(),
            "holders": [str(peer) for peer in self.holders],
            **({} if self.targets is None else {"targets": self.targets}),
            **({"omitted": self.omitted} if self.omitted else {}),
            **({"is_manual": True} if self.is_manual else {}),
            **({"listed_in": self.listed_in} if self.listed_in else {}),
            **({"data_break": self.data_break.to_json()} if self.data_break else {}),
            **({"ended_break": self.ended_break.to_json()} if self.ended_break else {}),
        }
        text = json.dumps(content, separators=(",", ":"))
        return replace(self, text=text, signature=identity.sign(_RECORD_CONTEXT + text.encode()).hex())

    def to_json(self) -> dict[str, str]:
        """Return the signed backup metadata in JSON types."""
        return {"text": self.text, "signature": self.signature}

    @staticmethod
    def from_json(value: object) -> Record:
        """Parse backup metadata and verify its signature, but not that the signer is a master. Raises ProtocolError."""
        text, signature = (value.get("text"), value.get("signature")) if isinstance(value, Mapping) else (None, None)
        is_text = isinstance(text, str) and isinstance(signature, str) and len(text) + len(signature) <= MAX_TEXT
        record = _verified(text, signature) if is_text else None
        if record is None:
            raise ProtocolError(Drop.MALFORMED, "backup record")
        return record


@dataclass(frozen=True, slots=True)
class Listed:
    """A backup with the machines that have just reported a copy: their peer ids (`copies`) and their `names`."""

    record: Record
    copies: tuple[PeerId, ...]
    names: tuple[str, ...] = ()


@lru_cache(maxsize=128)
def _verified(text: str, signature: str) -> Record | None:
    try:
        content = json.loads(text)
        record = Record(
            blob=Blob(content["digest"], content["size"]),
            scope=str(content["scope"]),
            generation=number(content, "generation"),
            serial=number(content, "serial"),
            time=min(number(content, "time"), 1 << 35),
            interval=number(content, "interval"),
            master=PeerId.parse(content["master"]),
            snapshot=Snapshot.from_json(content["snapshot"]),
            recipient=PeerId.parse(content["recipient"]),
            sealed_key=bytes.fromhex(content["sealed_key"]),
            holders=tuple(map(PeerId.parse, content["holders"][:MAX_HOLDERS])),
            targets=read_targets(content["targets"]) if "targets" in content else None,
            omitted=clean(content.get("omitted"), MAX_OMITTED),
            is_manual=content.get("is_manual") is True,
            listed_in=str(content.get("listed_in", "")),
            data_break=Break.from_json(content["data_break"]) if "data_break" in content else None,
            ended_break=Break.from_json(content["ended_break"]) if "ended_break" in content else None,
            text=text,
            signature=signature,
        )
        is_valid = is_signed_by(record.master, _RECORD_CONTEXT + text.encode(), bytes.fromhex(signature))
    except ValueError, LookupError, TypeError, AttributeError, RecursionError, EngineError, ProtocolError:
        return None
    return record if is_valid else None


def describe_omitted(reasons: Mapping[str, str]) -> str:
    """Return the text for `Record.omitted`, from the reason for each path. It stays short in JSON too."""
    items = [re.sub(r'[^ -~]|["\\]', "?", f"{path[-150:]} ({reason[:60]})") for path, reason in reasons.items()]
    count = sum(total <= MAX_OMITTED - 20 for total in accumulate(len(each) + 2 for each in items))
    return ", ".join(items[:count]) + (f", and {len(items) - count} more" if items[count:] else "")


def request_to_sign(scope: str, after: int) -> bytes:
    """Return the bytes that the operator key signs to request a backup.

    The request expires once a backup has a serial number higher than `after`.
    """
    return f"kairos backup request 1 {scope} {after}".encode()
