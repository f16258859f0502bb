"""`k3s etcd-snapshot save`: the command asks the running server, which writes the file.

Source: k3s-io/k3s, pkg/cli/etcdsnapshot/etcd_snapshot.go and pkg/etcd/snapshot.go.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any

from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.datastore import ETCD, NO_BUCKET
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal, log
from kairos_testing.k3s.node import Places


def request_snapshot(options: Options, environment: Mapping[str, str]) -> None:
    """Ask for a snapshot with the token on the disk, which the server rejects after a rotation until its restart.

    Raises Fatal, OSError.
    """
    saved = Places.of(options, environment).data / "server/token"
    token = options.value("etcd-token") or saved.read_text().rstrip("\n")
    request = {"name": options.value("name", "on-demand"), "dir": options.value("dir"), "s3": options.is_set("s3")}
    try:
        access = Access.validated(options.value("etcd-server", "https://127.0.0.1:6443"), token, "server")
    except (JoinRefusal, Unreachable) as error:
        raise Fatal(f"Error: {error}") from None
    try:
        name = access.ask("POST", "/db/snapshot", request).decode()
    except (JoinRefusal, Unreachable) as error:
        raise Fatal(f"Error: see server log for details: {error}") from None
    log("info", f"Snapshot {name} saved.")


def save_snapshot(options: Options, server: Path, node: str, request: Mapping[str, Any]) -> str:
    """Save a snapshot in the server's process, and return the name of its file. Raises ErrorAnswer."""
    if not (server / ETCD).exists():
        raise ErrorAnswer.with_status(HTTPStatus.BAD_REQUEST, "etcd datastore disabled")
    if request.get("s3"):
        raise ErrorAnswer.with_status(HTTPStatus.BAD_REQUEST, NO_BUCKET)
    default = server / "db/snapshots"
    is_restricted = {"all", "snapshot-dir"} & set(options.values("etcd-snapshot-restrictions"))
    requested = "" if is_restricted else request.get("dir")  # k3s reports success all the same
    directory = Path(requested or options.value("etcd-snapshot-dir") or default)
    file = directory / f"{request.get('name')}-{node}-{int(time.time())}"
    try:
        if directory == default:  # the user must create any other
            directory.mkdir(mode=0o700, exist_ok=True)
        content = (server / ETCD).read_bytes()
        file.touch(mode=0o600)
        file.write_bytes(content + hashlib.sha256(content).digest())
    except OSError as error:
        log("error", f"etcd-snapshot error ID 1: {error.filename}: {error.strerror}")
        reason = "Internal error occurred: etcd-snapshot error ID 1"
        raise ErrorAnswer.with_status(HTTPStatus.INTERNAL_SERVER_ERROR, reason) from None
    return file.name
