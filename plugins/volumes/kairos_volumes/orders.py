"""The operator's orders. Each is a signed value, so it reaches machines that are offline when it is given. No I/O.

volumes/CLUSTER/enable          true or false
volumes/CLUSTER/backup/CLAIM    [ID-UID-TIME or ID-UID-TIME-accept, peer ID]: that machine takes one backup
volumes/CLUSTER/forget/CLAIM    a Unix time: holders delete the backups from before it
volumes/CLUSTER/expire/CLAIM    [a Unix time, the UID of a Kubernetes cluster]: the same for that cluster's outside copy
volumes/CLUSTER/restore/CLAIM   the fields of `Restore`
volumes/CLUSTER/move/CLAIM      the fields of `PlannedMove`, while a move takes its first backup
volumes/CLUSTER/cancel/CLAIM    the ID of a `Restore`, which is cancelled with the others of its group

CLUSTER and CLAIM are hashes of the network ID and of NAMESPACE/NAME, because a key has at most 128 characters.
Without an operator key, they are stored as `token_orders.py` describes.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

from kairos_core import JobHost
from kairos_sdk.backup_keys import token_key
from kairos_volumes.token_orders import verified
from kairos_volumes.topics import report_key

VALID = 3600
"""Seconds in which the work on an order must begin. An older order would surprise its operator."""

# The values of `Restore.action`.
REPLACE = "replace"
CHECK = "check"
KEEP = "keep"

# The second word of `Volume.restore`. The last two say why the operator must decide.
DONE = "done"
FAILED = "failed"
CANCELLED = "cancelled"
WOULD_REPLACE = "would-replace"
WOULD_LEAVE = "would-leave"

KEPT = "kept"
"""Follows `DONE` if no backup was restored. Otherwise, the path of the replaced directory may follow."""


class Outcome(NamedTuple):
    """How the restore with the ID `order` has ended. `word` is one of those above, such as `DONE`."""

    order: str
    word: str
    detail: str

    @staticmethod
    def parse(annotation: str) -> Outcome:
        """Read `Volume.restore`. All fields are empty if the volume was never restored."""
        order, _, rest = annotation.partition(" ")
        word, _, detail = rest.partition(" ")
        return Outcome(order, word, detail)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupOrder:
    """The order for the machine `owner` to take one backup. If it `accepts`, the present data ends a break.

    `uid` is the `report_key` of the claim's UID. An order in the ledger may have neither `uid` nor `time`.
    """

    id: str
    owner: str
    uid: str = ""
    time: int = 0
    accepts: bool = False

    def to_json(self) -> list[str]:
        """Return the signed value."""
        return [f"{self.id}-{self.uid}-{self.time}" + ("-accept" if self.accepts else ""), self.owner]

    @staticmethod
    def from_json(value: object) -> BackupOrder | None:
        """Parse a signed value, or return None."""
        match value:
            case [str(text), str(owner)] if found := _BACKUP.fullmatch(text):
                name, uid, time, accepts = found.groups("")
                return BackupOrder(id=name, owner=owner, uid=uid, time=int(time or 0), accepts=bool(accepts))
        return None

    def is_for(self, owner: str, uid: str) -> bool:
        """Return False if the order is for another machine, or for an earlier claim of the same name."""
        return self.owner == owner and self.uid in ("", report_key(uid))

    def has_expired(self, unix_now: float) -> bool:
        """Return True if it is too late to begin."""
        return 0 < self.time < unix_now - VALID


_BACKUP = re.compile(r"([0-9a-z]{1,16})(?:-([-0-9a-z]{1,12})-([0-9]{1,11})(-accept)?)?")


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
    group: tuple[str, ...] = ()
    """The IDs of all orders that are carried out together, if there are several."""
    action: str = REPLACE
    """What the target does.

    REPLACE   restore the backup, and set aside what is there
    CHECK     the same, but stop if that would set aside or leave behind data that the backup lacks
    KEEP      use the directory that is there. If it has no files, restore the backup. `record` may be empty
    """
    supersedes: str = ""
    """The digest of the target's own newest backup of the claim when the order was given, if it had one."""
    place: Mapping[str, Any] = field(default_factory=dict)
    """The fields of `places.Place`: where the volume's data was when the order was given."""

    def to_json(self) -> dict[str, Any]:
        """Return the signed value. `from_json` refuses unknown keys on every machine, so new ones go into `record`."""
        value = asdict(self)
        value["record"] = {**self.record, "group": list(value.pop("group")), "action": value.pop("action")}
        for name in ("supersedes", "place"):
            if given := value.pop(name):
                value["record"][name] = given
        return value

    @staticmethod
    def from_json(value: Any) -> Restore:
        """Parse a signed value. Raises TypeError, ValueError or LookupError."""
        record = dict(value["record"])
        group = tuple(record.pop("group", ()))
        action = record.pop("action", REPLACE)
        supersedes = record.pop("supersedes", "")
        place = record.pop("place", {})
        if action not in (REPLACE, CHECK, KEEP):
            raise ValueError(action)
        return Restore(**{**value, "record": record}, group=group, action=action, supersedes=supersedes, place=place)


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedMove:
    """A move whose command takes the first backups. No machine acts on it, but it can be listed and cancelled.

    `id` becomes that of its first `Restore`, so a cancellation also counts if the orders are sent at the same moment.
    """

    id: str
    time: int
    claims: tuple[str, ...]
    target: str
    backups: tuple[str, ...]
    """For each claim, the ID of its `BackupOrder`."""

    def to_json(self) -> dict[str, Any]:
        """Return the signed value."""
        return {**asdict(self), "claims": list(self.claims), "backups": list(self.backups)}

    @staticmethod
    def from_json(value: object) -> PlannedMove | None:
        """Parse a signed value, or return None."""
        match value:
            case {
                "id": str(name),
                "time": int(time),
                "claims": [_, *_] as claims,
                "target": str(target),
                "backups": [*backups],
            }:
                return PlannedMove(
                    id=name, time=time, claims=tuple(map(str, claims)), target=target, backups=tuple(map(str, backups))
                )
        return None


def key(network_id: str, kind: str, claim: str = "") -> str:
    """Return the key of an order."""
    return f"volumes/{_short(network_id)}/{kind}" + (f"/{_short(claim)}" if claim else "")


def signed_values(host: JobHost, prefix: str) -> Mapping[str, Any]:
    """Return the orders whose keys start with a prefix, which is removed."""
    if host.operator is not None:
        return host.signed_values(prefix)
    values = host.values(prefix)
    return verified(token_key(host).peer_id, prefix, values) if values else {}


def read(host: JobHost, kind: str, claim: str = "") -> Any:
    """Return the value of an order, or None."""
    return signed_values(host, key(host.me.cluster, kind, claim)).get("")


def restores(host: JobHost) -> dict[str, Restore]:
    """Return the latest restore order of each claim, by the order's ID. Orders in a newer format are ignored."""
    found = {}
    for value in signed_values(host, key(host.me.cluster, "restore/")).values():
        with suppress(TypeError, ValueError, LookupError):
            found[value["id"]] = Restore.from_json(value)
    return found


def planned_moves(values_of: Callable[[str], Mapping[str, Any]], network_id: str) -> list[PlannedMove]:
    """Return the moves that take their first backup. `values_of` returns the values whose keys have a prefix."""
    moves = map(PlannedMove.from_json, values_of(key(network_id, "move/")).values())
    return [each for each in moves if each is not None]


def cancellations(host: JobHost) -> set[str]:
    """Return the IDs of the orders that the operator has cancelled."""
    return {str(value) for value in signed_values(host, key(host.me.cluster, "cancel/")).values()}


def expirations(host: JobHost, cluster_uid: str) -> dict[str, float]:
    """Return the times before which a cluster's outside copy is to lose a claim's backups, by the order's key.

    The ledger outlasts a restore. An order for the empty cluster before it must not reach the restored cluster's copy.
    """
    prefix = key(host.me.cluster, "expire/")
    found = {}
    for name, value in signed_values(host, prefix).items():
        match value:
            case [int(before) | float(before), str(uid)] if uid == cluster_uid:
                found[prefix + name] = float(before)
    return found


def is_cancelled(host: JobHost, order: Restore) -> bool:
    """Return True if the operator has cancelled an order, or another one of its group. That may have been too late."""
    return not cancellations(host).isdisjoint((order.id, *order.group))


def _short(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:20]
