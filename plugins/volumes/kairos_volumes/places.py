"""Says where a volume's current data is, and how it came there. No I/O.

Kubernetes forgets that when the cluster is restored, and the ledger has only the latest order of each claim. So each
order carries the place from before it, which is still the right one if the order is cancelled, fails or expires.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any

from kairos_core import KairosError
from kairos_volumes import orders
from kairos_volumes.claims import join_machines
from kairos_volumes.orders import Restore
from kairos_volumes.record import Record
from kairos_volumes.volume import Volume


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """The order that has given a volume its data. `id`, `time`, `is_move` and `supersedes` are as in `Restore`.

    `backup`, `digest` and `backup_time` describe the backup that the order names. A move restores a later one.
    """

    id: str
    time: int
    is_move: bool = False
    supersedes: str = ""
    backup: str = ""
    digest: str = ""
    backup_time: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """`machines` and `node` are as in `Volume`.

    If it is unknown whether an order has finished, its target is the first machine and `node` is the one from before.
    A volume at such a place is stranded, because either directory may be the stale one.
    """

    machines: str = ""
    node: str = ""
    arrival: Arrival | None = None
    is_ahead: bool = False
    """True if the PersistentVolume may be older than this, because the cluster was restored."""

    @property
    def owner(self) -> str:
        """The peer ID of the machine that has the data, or "" if that is not known."""
        return self.machines.partition(",")[0]

    def to_json(self) -> dict[str, Any]:
        """Return the place for a master's answer, and for an order."""
        return asdict(self)

    @staticmethod
    def from_json(value: object) -> Place:
        """Parse a place, which may have more fields or fewer. A stored order may have none: that gives an empty one."""
        if not isinstance(value, Mapping):
            return Place()
        arrival = None
        if isinstance(found := value.get("arrival"), Mapping):
            arrival = Arrival(**_fields(found, asdict(Arrival(id="", time=0))))
        return Place(**_fields(value, {"machines": "", "node": "", "is_ahead": False}), arrival=arrival)


def _fields(value: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value[name] if type(value.get(name)) is type(each) else each for name, each in defaults.items()}


def is_repeated(order: Restore, generation: int | None) -> bool:
    """Return True if the cluster, which has this generation, was restored after an order."""
    return generation is not None and order.generation not in (None, generation)


def is_behind(order: Restore, generation: int | None) -> bool:
    """Return True if the PersistentVolume that an unfinished order finds may name a stale directory."""
    return is_repeated(order, generation) or Place.from_json(order.place).is_ahead


def place_of(volume: Volume, order: Restore | None, generation: int | None) -> Place:
    """Return the place of a volume, given the latest order of its claim and the cluster's generation."""
    present = Place(machines=volume.machines, node=volume.node)
    if order is None or order.uid != volume.uid:
        return present
    before = Place.from_json(order.place)
    name, _, outcome = volume.restore.partition(" ")
    if name == order.id and not volume.is_switching:
        return replace(present, arrival=_arrival_after(order, outcome, volume.owner))
    if not is_behind(order, generation):
        return replace(present, machines=join_machines(order.target, volume.machines), arrival=before.arrival)
    machines = join_machines(order.target, before.machines, volume.machines)
    return Place(machines=machines, node=before.node or volume.node, arrival=_arrival(order), is_ahead=True)


def _arrival_after(order: Restore, outcome: str, owner: str) -> Arrival | None:
    before = Place.from_json(order.place)
    has_changed_owner = owner == order.target and before.owner not in ("", owner)
    if outcome == f"{orders.DONE} {orders.KEPT}":  # the target's own files are still in use
        return replace(_arrival(order), supersedes="") if has_changed_owner else before.arrival
    # An order that is repeated fails if its target is lost, although it may have finished the first time.
    return _arrival(order) if outcome.partition(" ")[0] == orders.DONE or has_changed_owner else before.arrival


def _arrival(order: Restore) -> Arrival:
    arrival = Arrival(id=order.id, time=order.time, is_move=order.is_move, supersedes=order.supersedes)
    with suppress(KairosError):  # a claim that is excluded from backups has no record
        record = Record.from_json(order.record)
        return replace(arrival, backup=record.id, digest=record.digest, backup_time=record.time)
    return arrival
