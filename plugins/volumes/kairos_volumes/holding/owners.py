"""What the master says about the volumes whose backups a holder has."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from kairos_core import Drop, ProtocolError
from kairos_volumes.cluster.listing import ask_master
from kairos_volumes.holding.retention import Series
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import VOLUMES, of_master

FRESH = 60.0
"""Seconds for which the master's list is used again, unless its version has changed."""

MAX_NAMED = 500
"""Claims that a request can name. For more, the holder asks for all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Owned:
    """A claim that exists. `machines` are as in `Volume`, and `holders` are the short IDs of its newest backup's."""

    uid: str
    machines: tuple[str, ...]
    holders: tuple[str, ...] = ()
    is_backed_up: bool = False
    """True if the machine that has it now makes regular backups, and they succeed."""

    @property
    def owner(self) -> str:
        """The peer ID of the machine that has the data, or "" if that is not known."""
        return self.machines[0]


def is_confirmed(series: Series, volume: Owned | None) -> bool:
    """Return True if the master knows that the author of some backups has had their volume."""
    return volume is not None and volume.uid == series.uid and series.author in volume.machines


def is_in_use(series: Series, volume: Owned | None, holder: str) -> bool | None:
    """Return True if a holder (a short ID) still gets a series, and None while nothing has taken its place."""
    if volume is None or volume.uid != series.uid:
        return False
    if volume.owner == series.author and holder in volume.holders:
        return True
    return False if volume.is_backed_up else None


class Owners:
    """Keeps the master's list for a short time, because each of many copies needs it."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._volumes: dict[str, Owned] = {}
        self._asked: set[str] | None = set()  # None stands for all claims
        self._version: object = None
        self._read_at: float | None = None
        self._reading = asyncio.Lock()

    async def volumes(self, claims: Collection[str] | None = None) -> Mapping[str, Owned]:
        """Return those of some claims that exist, or all. The result may have others too. Raises KairosError."""
        async with self._reading:
            version = of_master(self._parts.host, VOLUMES)[1].get("version")
            if version != self._version or self._read_at is None or time.monotonic() - self._read_at >= FRESH:
                self._volumes = {}
                self._asked = set()
                self._version = version
                self._read_at = time.monotonic()
            if self._asked is None:
                return self._volumes
            new = sorted(set(claims or ()) - self._asked)
            if claims is None or len(new) > MAX_NAMED:
                self._volumes = _parse(await ask_master(self._parts))
                self._asked = None
            elif new:
                listing = await ask_master(self._parts, claims=new)
                self._volumes = self._volumes | _parse(listing)
                self._asked = self._asked.union(new)
            return self._volumes


def _parse(listing: Mapping[str, Any]) -> dict[str, Owned]:
    volumes = {}
    try:
        for each in listing["volumes"]:
            report = each.get("report") or {}
            is_wanted = listing.get("is_enabled") is True and each.get("mode") != "no"
            volumes[each["claim"]] = Owned(
                uid=each["uid"],
                machines=tuple(each["machines"].split(",")),
                holders=tuple(report.get("holders", "").split()),
                is_backed_up=is_wanted and bool(report.get("time")) and not (each.get("problem") or {}).get("is_wrong"),
            )
    except LookupError, TypeError, AttributeError:
        raise ProtocolError(Drop.MALFORMED, "the list of volumes") from None
    return volumes
