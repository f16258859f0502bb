"""Measures the work on a backup's files up to 2 GB, without a cluster: `./run bench backup_files [--size MB]...`.

A new process for each size takes a snapshot of a SQLite datastore, encrypts and checks it as a master does, and then
decrypts, verifies and exports it as a restore does. The data compresses to about half.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import click
from kairos_fleet.backup import packing

from kairos_app.cli.output import format_columns
from kairos_core import Identity
from kairos_sdk.datastore.files import SnapshotFiles

SIZES = (200, 2000)
OBJECT_SIZE = 250_000
HEADINGS = ("DATA", "FILE", "BACKUP", "RESTORE", "CPU", "CPU PER MB", "PEAK", "CHILD PEAK")
_COLUMNS = "name, created, deleted, create_revision, prev_revision, lease, value"


def fill(database: Path, size: int) -> None:
    """Write a datastore with this many megabytes of objects."""
    insert = f"INSERT INTO kine ({_COLUMNS}) VALUES (?, 1, 0, 0, 0, 0, ?)"
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute(f"CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, {_COLUMNS}, old_value)")
        connection.execute(insert, ("/registry/namespaces/kube-system", b'{"metadata": {"uid": "bench"}}'))
        for number in range(size * 1_000_000 // OBJECT_SIZE):
            connection.execute(insert, (f"/registry/configmaps/default/{number}", os.urandom(OBJECT_SIZE // 2).hex()))


async def back_up_and_restore(work: Path) -> dict[str, float]:
    """Return the measurements for the datastore in a directory."""
    began = time.monotonic()
    file = work / "backup.age"
    async with SnapshotFiles.create(work / "taken", "sqlite") as files:
        await files.add_database(work / "state.db")
        snapshot = await files.finish("k3s", "v1.34.1+k3s1", "bench")
    blob, key = await packing.pack(work / "taken", snapshot, 0, Identity(bytes(32)).peer_id, file)
    packed = time.monotonic()
    await packing.unpack(file, key, work / "opened")
    await (await SnapshotFiles.verified(work / "opened", snapshot)).export_data(work / "restored.db")
    own, child = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    times = {"backup": packed - began, "restore": time.monotonic() - packed}
    cpu = sum(each.ru_utime + each.ru_stime for each in (own, child))
    return {**times, "file": blob.size, "cpu": cpu, "peak": own.ru_maxrss * 1024, "child": child.ru_maxrss * 1024}


def report(sizes: tuple[int, ...]) -> None:
    """Measure each size, and print the table."""
    rows = []
    for size in sorted(sizes):
        with tempfile.TemporaryDirectory(prefix="kairos-bench-", dir="/var/tmp") as work:  # /tmp may be in memory
            fill(Path(work, "state.db"), size)
            found = json.loads(subprocess.check_output([sys.executable, __file__, "measure", work]))
        seconds = (f"{found[name]:.1f} s" for name in ("backup", "restore", "cpu"))
        peaks = (f"{found[name] / 1e6:.1f} MB" for name in ("peak", "child"))
        rate = f"{1000 * found['cpu'] / size:.1f} ms"
        rows.append([f"{size} MB", f"{found['file'] / 1e6:.0f} MB", *seconds, rate, *peaks])
    click.echo(format_columns(HEADINGS, rows))


@click.command()
@click.option("--size", "sizes", multiple=True, default=SIZES, show_default=True, help="Megabytes of data.")
def main(sizes: tuple[int, ...]) -> None:
    """Measure the time and memory for a backup's files. Needs five times the size on the disk."""
    report(sizes)


if __name__ == "__main__":
    if sys.argv[1:2] == ["measure"]:
        click.echo(json.dumps(asyncio.run(back_up_and_restore(Path(sys.argv[2])))))
    else:
        main()
