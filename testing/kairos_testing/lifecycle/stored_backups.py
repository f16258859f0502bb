"""Reads the backups from a machine's disk, so that no check must trust the product's own lists."""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from dataclasses import dataclass

from kairos_testing.lab import Machine

_RECORDS = "/var/lib/kairos/volumes/holder/records"
_FLEET = "/var/lib/kairos/fleet"


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class StoredBackup:
    """A backup of a claim, or else of the cluster. `author` is the peer id of its machine. Later backups sort last."""

    time: int
    id: str
    claim: str = ""
    author: str = ""


def read_backups(machine: Machine) -> frozenset[StoredBackup]:
    """Return the backups of volumes that a machine holds. Raises LabError if it is off."""
    found = set()
    for file in machine.path(_RECORDS).glob("*/[0-9]*.json"):
        with suppress(FileNotFoundError, ValueError):  # it has expired meanwhile, or a power cut has damaged it
            found.add(parse_backup(json.loads(file.read_bytes())["record"]["text"]))
    return frozenset(found)


def read_cluster_backups(machine: Machine) -> frozenset[StoredBackup]:
    """Return the backups of the cluster that a machine holds. Raises LabError if it is off."""
    found = set()
    for file in machine.path(_FLEET).glob("*/records/[0-9a-f]*.json"):
        with suppress(FileNotFoundError, ValueError):
            if (file.parent.with_name("blobs") / file.stem).exists():
                record = json.loads(json.loads(file.read_bytes())["text"])
                found.add(StoredBackup(time=record["time"], id=file.stem[:8]))
    return frozenset(found)


def parse_backup(text: str) -> StoredBackup:
    """Read the signed text of a backup's record."""
    record = json.loads(text)
    name = record.get("group") or hashlib.sha256(text.encode()).hexdigest()[:8]
    return StoredBackup(time=record["time"], id=name, claim=record["claim"], author=record["author"])
