"""The fake's database files: where they are, the conversion from SQLite to etcd, snapshots and restores.

Source: k3s-io/k3s pkg/etcd/etcd.go (migrateFromSQLite, Restore); docs.k3s.io, cli/etcd-snapshot.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import socket
import time
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

from kairos_testing.database_files import read_database, read_leases, write_database
from kairos_testing.k3s.configuration import configured_arguments
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal, log

# The database files below the server's directory.
SQLITE = "db/state.db"
ETCD = "db/etcd/member/snap/db"

_DIGEST = 32
_LONG_NAMES = ("--etcd-snapshot-dir=", "--etcd-s3=")
_NO_BUCKET = "failed to initialize S3 client: the fake k3s has no bucket"


def prepare_database(options: Options, directory: Path) -> Path:
    """Return the fake server's database file, after any restore or conversion that its flags request. Raises Fatal."""
    sqlite = directory / SQLITE
    etcd = directory / ETCD
    if snapshot := options.value("cluster-reset-restore-path"):
        if options.is_set("etcd-s3"):
            raise Fatal(_NO_BUCKET)
        _restore(Path(snapshot), directory)
    elif options.is_set("cluster-init") and sqlite.exists() and not etcd.exists():
        log("info", "Migrating content from sqlite to etcd")
        write_database(etcd, "", read_database(sqlite), leases=dict.fromkeys(read_leases(sqlite), 0))  # no expiry
        sqlite.rename(f"{sqlite}.migrated")
    return etcd if etcd.exists() or options.is_set("cluster-init") or options.value("server") else sqlite


def save_snapshot(argv: Sequence[str], root: Path) -> int:
    """Run `k3s etcd-snapshot save`, and return its exit code."""
    parser = argparse.ArgumentParser(prog="k3s etcd-snapshot save")
    parser.add_argument("--data-dir", type=Path, default=root / "var/lib/rancher/k3s")
    parser.add_argument("--dir", "--etcd-snapshot-dir", type=Path)
    parser.add_argument("--name", default="on-demand")
    parser.add_argument("--s3", "--etcd-s3", choices=["true", "false"])
    parser.add_argument("--etcd-server", default="https://127.0.0.1:6443")
    configured = configured_arguments("server", (), os.environ)
    argv = [*(each for each in configured if each.startswith(_LONG_NAMES)), *argv]
    given = parser.parse_args(argv)
    names = {each.partition("=")[0] for each in argv}
    for short, long in (("dir", "etcd-snapshot-dir"), ("s3", "etcd-s3")):
        if {f"--{short}", f"--{long}"} <= names:
            log("fatal", f"Cannot use two forms of the same flag: {long} {short}")
            return 1
    if given.s3 == "true":
        log("fatal", _NO_BUCKET)
        return 1
    try:
        socket.create_connection(("127.0.0.1", urlsplit(given.etcd_server).port or 443), 10).close()
    except OSError:
        log("fatal", f"see server log for details: {given.etcd_server}: connection refused")
        return 1
    server = Options("server", configured, {})
    if {"all", "snapshot-dir"} & set(server.values("etcd-snapshot-restrictions")):
        given.dir = root / own.lstrip("/") if (own := server.value("etcd-snapshot-dir")) else None
    directory = given.dir or given.data_dir / "server/db/snapshots"
    try:
        content = (given.data_dir / "server" / ETCD).read_bytes()
        directory.mkdir(mode=0o700, exist_ok=True)
        file = directory / f"{given.name}-{socket.gethostname()}-{int(time.time())}"
        file.touch(mode=0o600)
        file.write_bytes(content + hashlib.sha256(content).digest())
    except OSError as error:
        log("fatal", f"{error.filename}: {error.strerror}")
        return 1
    log("info", f"Snapshot {file.name} saved.")
    return 0


def _restore(snapshot: Path, directory: Path) -> None:
    content = snapshot.read_bytes()
    etcd = directory / ETCD
    if hashlib.sha256(content[:-_DIGEST]).digest() != content[-_DIGEST:]:
        raise Fatal("starting kubernetes: preparing server: start managed database: snapshot has the wrong sha256")
    if etcd.exists():
        (directory / "db/etcd").rename(directory / f"db/etcd-old-{time.time_ns()}")
    etcd.parent.mkdir(parents=True, exist_ok=True)
    etcd.touch(mode=0o600)
    etcd.write_bytes(content[:-_DIGEST])
    (directory / "db/reset-flag").unlink(missing_ok=True)
