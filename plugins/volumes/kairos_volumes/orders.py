"""The operator's orders. Each is a signed value, so it reaches machines that are offline when it is given. No I/O.

volumes/CLUSTER/enable          true or false
volumes/CLUSTER/backup/CLAIM    [random ID, peer ID]: that machine takes one backup
volumes/CLUSTER/forget/CLAIM    a Unix time: holders delete the backups from before it
volumes/CLUSTER/restore/CLAIM   the fields of `Restore`

CLUSTER and CLAIM are hashes of the network ID and of NAMESPACE/NAME, because a key has at most 128 characters.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from kairos_core import JobHost


@dataclass(frozen=True, slots=True, kw_only=True)
class Restore:
    """The order to put a backup into the directory `path` of the machine `target`, and to point the claim at it.

    `record` is the signed record of the backup, and `sources` hold its files. `password` is sealed for the target. If
    `is_move`, the backup's author takes one more backup after the pods have stopped, and that one is restored.
    `generation` is that of the cluster when the order was given.
    """

    id: str
    time: int
    claim: str
    uid: str
    volume: str
    path: str
    target: str
    node: str
    record: Mapping[str, str]
    sources: list[str]
    password: str = field(repr=False)
    is_move: bool = False
    generation: int | None = None


def key(network_id: str, kind: str, claim: str = "") -> str:
    """Return the key of an order."""
    return f"volumes/{_short(network_id)}/{kind}" + (f"/{_short(claim)}" if claim else "")


def read(host: JobHost, kind: str, claim: str = "") -> Any:
    """Return the value of an order, or None."""
    return host.signed_values(key(host.me.cluster, kind, claim)).get("")


def restores(host: JobHost) -> dict[str, Restore]:
    """Return the latest restore order of each claim, by the order's ID. Orders in a newer format are ignored."""
    found = {}
    for value in host.signed_values(key(host.me.cluster, "restore/")).values():
        with suppress(TypeError):
            found[value["id"]] = Restore(**value)
    return found


def _short(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:20]
