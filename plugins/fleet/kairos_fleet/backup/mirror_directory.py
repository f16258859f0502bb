"""Writes a backup into the directory of `p2p.backup.mirror`. The agent runs this as a process, because a NAS may hang.

kairos-SCOPE/TIME-ID.age     the encrypted backup, as `kairos backup download` saves it
kairos-SCOPE/TIME-ID.json    its signed record
kairos-SCOPE/retention       the numbers of `p2p.retention` that count here, in JSON

After a rebuild with the same token, the name from `copy_owner` takes the place of SCOPE.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from kairos_core import KairosError, ProtocolError
from kairos_core.system.files import committing
from kairos_fleet.backup.policy import retained
from kairos_fleet.backup.record import Record
from kairos_fleet.files import file_digest, make_directory, private, write_file
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.offsite.directory import require_mounted
from kairos_sdk.offsite.retention import CopyRetention
from kairos_sdk.retention import RetentionSettings


def store(  # noqa: PLR0913 - the last two are optional
    mirror: Path,
    record: Record,
    source: Path,
    retention: RetentionSettings,
    owner: str = "",
    *,
    once_had: RetentionSettings | None = None,
) -> None:
    """Copy a backup, and then delete those that have expired. Other files are left alone. Raises OperationError.

    The directory keeps its higher numbers, unless this machine `once_had` them. An old disk has never had them.
    """
    with disk_errors(f"write to {mirror}"):
        require_mounted(mirror)
        directory = mirror / f"kairos-{owner or record.scope}"
        file = directory / f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(record.time))}-{record.id}.age"
        make_directory(directory)
        if not (file.exists() and file_digest(file) == record.blob.digest):
            _copy(source, file, record.blob.digest)
        write_file(file.with_suffix(".json"), json.dumps(record.to_json()).encode())
        retention = _update_retention(directory / "retention", retention, once_had or retention)
        # A record without its file replaces nothing. Nor do those of a cluster that had reached a higher generation.
        found = {path: each for path, each in _records(directory) if each.rank <= record.rank}
        stored = [each for path, each in found.items() if _has_file(path, each)]
        kept = retained(stored, lambda _: True, retention, time.time())
        for path in (path for path, each in found.items() if each not in kept):
            path.with_suffix(".age").unlink(missing_ok=True)
            path.unlink()


def _update_retention(file: Path, own: RetentionSettings, once_had: RetentionSettings) -> RetentionSettings:
    stored = None
    with suppress(FileNotFoundError, ValueError, RecursionError), file.open("rb") as opened:
        stored = json.loads(opened.read(1 << 16))
    retention = CopyRetention(own).at_least(stored, once_had=CopyRetention(once_had)).counts
    if stored != asdict(retention):
        write_file(file, json.dumps(asdict(retention)).encode())
    return retention


def _has_file(path: Path, record: Record) -> bool:
    with suppress(FileNotFoundError):
        return path.with_suffix(".age").stat().st_size >= record.blob.size
    return False


def _copy(source: Path, file: Path, digest: str) -> None:
    draft = file.with_name(".draft")
    with committing(draft, file):
        with source.open("rb") as original, open(draft, "wb", opener=private) as copy:
            shutil.copyfileobj(original, copy)
        if file_digest(draft) != digest:
            raise OperationError(f"the copy in {file.parent} does not match its hash. Check that disk")


def _records(directory: Path) -> Iterator[tuple[Path, Record]]:
    for path in directory.glob("*.json"):
        with suppress(ValueError, RecursionError, ProtocolError), path.open("rb") as file:
            yield path, Record.from_json(json.loads(file.read(1 << 16)))


def main() -> None:
    """Call `store` with the arguments of the process. The record, and the pair of retentions, are in JSON."""
    mirror, record, source, retention, owner = sys.argv[1:]
    try:
        own, once_had = (RetentionSettings(**each) for each in json.loads(retention))
        store(Path(mirror), Record.from_json(json.loads(record)), Path(source), own, owner, once_had=once_had)
    except KairosError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
