"""The fake's database files: where they are, the conversion from SQLite to etcd, and restores.

Source: k3s-io/k3s pkg/etcd/etcd.go (migrateFromSQLite, Reset, Restore, Register).
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Mapping
from pathlib import Path

from kairos_testing.database_files import read_database, read_leases, write_database
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal, log

# The database files below the server's directory.
SQLITE = "db/state.db"
ETCD = "db/etcd/member/snap/db"
TOMBSTONE = "db/etcd/tombstone"
RESET_FLAG = "db/reset-flag"

NO_BUCKET = "failed to initialize S3 client: the fake k3s has no bucket"
STARTING_ETCD = "Error: starting kubernetes: failed to start cluster: start managed database: "

_DIGEST = 32
_TIME_SKEW = 3.0


def uses_etcd(options: Options, directory: Path) -> bool:
    """Return True if a server has the data of etcd, or creates or joins one. --server counts only with a token."""
    has_token = options.value("token") or options.value("token-file")
    return (directory / ETCD).exists() or options.is_set("cluster-init") or bool(options.value("server") and has_token)


def prepare_database(options: Options, directory: Path) -> Path:
    """Return the fake server's database file, after any restore or conversion that its flags request. Raises Fatal."""
    sqlite = directory / SQLITE
    etcd = directory / ETCD
    if (directory / TOMBSTONE).exists():
        _forget_membership(options, directory)
    creates_etcd = options.is_set("cluster-init") and not options.value("server") and not etcd.exists()
    if snapshot := options.value("cluster-reset-restore-path"):
        if options.is_set("etcd-s3"):
            raise Fatal(f"{STARTING_ETCD}{NO_BUCKET}")
        _restore(directory / snapshot, directory)  # `server` is the working directory of k3s
    elif creates_etcd and sqlite.exists() and not options.is_set("cluster-reset"):
        log("info", "Migrating content from sqlite to etcd")
        write_database(etcd, "", read_database(sqlite), leases=dict.fromkeys(read_leases(sqlite), 0))  # no expiry
        sqlite.rename(f"{sqlite}.migrated")
    return etcd if uses_etcd(options, directory) else sqlite


def check_not_newer(files: Mapping[Path, str], stored_at: float) -> None:
    """Raise Fatal if files differ from their copies in the datastore, and are newer (pkg/cluster/bootstrap.go)."""
    differing = [file for file, text in files.items() if file.exists() and file.read_bytes() != text.encode()]
    if newer := [str(file) for file in differing if file.stat().st_mtime >= stored_at + _TIME_SKEW]:
        raise Fatal(
            f"{', '.join(newer)} newer than datastore and could cause a cluster outage. Remove the file(s) from disk "
            "and restart to be recreated from datastore."
        )


def _forget_membership(options: Options, directory: Path) -> None:
    """Set aside the data of a server that was removed from etcd, so that it joins again. Raises Fatal."""
    if not options.value("server"):
        raise Fatal(
            "Error: preparing server: failed to start supervisor listener: tombstone file has been detected but "
            "--server is empty: backup and delete ${datadir}/server/db to create a new cluster, or set --server to "
            "rejoin the cluster"
        )
    log("info", "tombstone file has been detected, removing ${datadir}/server/db to rejoin the cluster")
    (directory / "db/etcd").rename(_unused(directory / "db", "etcd-backup"))


def _restore(snapshot: Path, directory: Path) -> None:
    """Replace etcd's data. As in k3s, the old data has already moved when the snapshot turns out to be damaged."""
    if not snapshot.exists():
        raise Fatal(f"{STARTING_ETCD}etcd: snapshot path does not exist: {snapshot}")
    content = snapshot.read_bytes()
    old = _unused(directory / "db", "etcd-old")
    (directory / "db/etcd").mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / "db/etcd").rename(old)
    log("info", f"Pre-restore etcd database moved to {old}")
    found = hashlib.sha256(content[:-_DIGEST]).digest()
    if found != content[-_DIGEST:]:
        raise Fatal(f"{STARTING_ETCD}expected sha256 {content[-_DIGEST:].hex()}, got {found.hex()}")
    etcd = directory / ETCD
    etcd.parent.mkdir(parents=True)
    etcd.touch(mode=0o600)
    etcd.write_bytes(content[:-_DIGEST])
    (directory / RESET_FLAG).unlink(missing_ok=True)


def _unused(parent: Path, prefix: str) -> Path:
    """Return a name with the time in seconds. The fake is fast enough to need two in one second."""
    seconds = int(time.time())
    while (parent / f"{prefix}-{seconds}").exists():
        seconds += 1
    return parent / f"{prefix}-{seconds}"
