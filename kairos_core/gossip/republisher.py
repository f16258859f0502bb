"""Chooses the originals that this node carries: kept entries whose authors are away and do not renew them.

All members keep every original on their disks. A node that joins, or was away, must get them from the ledger, where an
entry lives for a day. So members publish the originals of absent authors, unchanged, in entries of their own (`cargo`).
One carrier is enough: when it goes, all nodes hold its entries for three quarters of a day more, and then the next
carriers step in.

The carriers of an original are the members that follow its place on the ring of tags. A member may come first and not
carry (a bridge, an older version, a hostile member). So with each round in which nobody carries the original, more of
the members behind may do it.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any

from kairos_core.gossip.wire import tag_of
from kairos_core.ledger.buckets import CARRIED
from kairos_core.ledger.entry import Entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.ledger.republished import MAX_LOAD, batches, halves, is_halved, unload, weight
from kairos_core.model import PeerId

FIRST_CARRIERS = 3
"""Members on the ring that may take on an original at first: the first that looks does, and the others see that. After
each round in which no member did, four times as many may."""

HELD_FOR = 0.75
"""The part of its lease during which an entry needs no carrier; its author renews it each quarter. Raising it leaves
carriers less time to step in; lowering it carries entries that a busy author is about to renew."""

MAX_LOADS = 32
"""Entries that are published in one round, 16 KiB each at most: the rest waits for the next. With the renewals of one
round they stay within what readers take from one author at once."""

_SPACE = 1 << 64

Seal = int
"""The name of an original here: the hash of all its bytes. An id leaves out the signature, and so would fit a
forgery."""


class Republisher:
    """Decides which originals this node carries. Follows the ledger; `plan` is called once a minute."""

    def __init__(self, ledger: Ledger, me: PeerId) -> None:
        self._ledger, self._me = ledger, me
        self._tag = int.from_bytes(tag_of(me, ledger.network))
        self._loads: dict[str, tuple[Entry, tuple[Seal, ...]]] = {}  # by key: each carried entry with its originals
        self._rounds: dict[Seal, int] = {}  # rounds in which no member has carried an original
        ledger.follow(self._note)

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if entry.bucket != CARRIED:
            return
        if stands and not entry.is_deleted:
            self._loads[entry.key] = (entry, self._seals(entry))
        else:
            self._loads.pop(entry.key, None)

    def _seals(self, entry: Entry) -> tuple[Seal, ...]:
        return tuple(hash(raw) for raw in unload(entry, self._ledger.held))

    def plan(self, living: Iterable[bytes], unix_now: float) -> dict[str, Any]:
        """Return the values that this node is to publish in `carried`, by key; None deletes an entry.

        `living` are the tags of the living peers. Costs 5 us for each original.
        """
        # One half of an original says nothing without the other, which came later.
        for key in [key for key in self._loads if is_halved(_name(key))]:
            entry, _ = self._loads[key]
            self._loads[key] = (entry, self._seals(entry))
        wanted = self._wanted(sorted((*map(int.from_bytes, living), self._tag)), unix_now)
        mine = {_name(key): seals for key, (entry, seals) in self._loads.items() if entry.author == self._me}
        return {f"{name}/{self._me}": value for name, value in _loaded(mine, wanted).items()}

    # -- which ones ---------------------------------------------------------------------------------------------

    def _wanted(self, ring: list[int], unix_now: float) -> dict[Seal, Entry]:
        """Return the originals that this node is to carry now."""
        carriers, before = self._carriers(unix_now), self._rounds
        self._rounds = {}
        wanted = {}
        room = MAX_LOADS * MAX_LOAD // 2  # some loads are made anew to make room
        for entry in self._ledger.archive:
            if self._is_cared_for(entry, unix_now):
                continue
            seal = hash(entry.raw)
            if tags := carriers.get(seal):
                if self._tag in tags and self._tag == self._first(tags, entry):
                    wanted[seal] = entry
            elif room > 0 and self._distance(ring, entry) < self._reach(entry, ring, before.get(seal, 0)):
                wanted[seal] = entry
                room -= weight(entry)
            else:
                self._rounds[seal] = before.get(seal, 0) + 1
        return wanted

    def _is_cared_for(self, entry: Entry, unix_now: float) -> bool:
        """Say whether the ledger holds an original that needs no carrier yet: its author may still renew it in time."""
        held = self._ledger.held(entry.bucket, entry.key)
        return held is not None and held.id == entry.id and _is_young(entry, unix_now)

    def _carriers(self, unix_now: float) -> dict[Seal, list[int]]:
        """Return the tags of the carriers of each original. This node also renews the entries that it carries."""
        carriers: dict[Seal, list[int]] = {}
        tags: dict[PeerId, int] = {}
        for entry, seals in self._loads.values():
            if entry.author == self._me or _is_young(entry, unix_now):
                if entry.author not in tags:
                    tags[entry.author] = self._tag_of(entry.author)
                for seal in seals:
                    carriers.setdefault(seal, []).append(tags[entry.author])
        return carriers

    def _reach(self, entry: Entry, ring: list[int], rounds: int) -> int:
        """Return how many members on the ring may take on an original, by the rounds in which nobody carried it."""
        if rounds == 0 and not entry.is_deleted:
            author = self._tag_of(entry.author)
            if ring[bisect_left(ring, author) % len(ring)] == author:
                return 0  # its author is back, and will sign it again
        return FIRST_CARRIERS << 2 * min(rounds, 16)

    def _place(self, entry: Entry) -> int:
        """Return the place on the ring at which the carriers of an original begin."""
        place = f"{entry.bucket}/{entry.key}".encode()
        return int.from_bytes(hashlib.blake2b(place, digest_size=8, key=self._ledger.network).digest())

    def _distance(self, ring: list[int], entry: Entry) -> int:
        """Return how many living members come before this node as carriers of an original."""
        return (bisect_left(ring, self._tag) - bisect_left(ring, self._place(entry))) % len(ring)

    def _first(self, tags: list[int], entry: Entry) -> int:
        """Return the one of several carriers of an original that is to go on."""
        if len(tags) == 1:
            return tags[0]
        at = self._place(entry)
        return min(tags, key=lambda tag: (tag - at) % _SPACE)

    def _tag_of(self, peer: PeerId) -> int:
        return int.from_bytes(tag_of(peer, self._ledger.network))


def _name(key: str) -> str:
    return key.partition("/")[0]


def _is_young(entry: Entry, unix_now: float) -> bool:
    return unix_now < entry.signed_at + HELD_FOR * entry.ttl


# -- in which entries ---------------------------------------------------------------------------------------------


def _loaded(mine: Mapping[str, tuple[Seal, ...]], wanted: Mapping[Seal, Entry]) -> dict[str, Any]:
    """Return the loads that change, by name, so that each wanted original is in one load of this node.

    A load is packed anew when half of its originals are no longer wanted, or when it is half empty and more wait.
    """
    there = {seal for seals in mine.values() for seal in seals}
    new = [entry for seal, entry in wanted.items() if seal not in there]
    loose = [entry for entry in new if weight(entry) <= MAX_LOAD]
    changes: dict[str, Any] = {}
    for name, seals in mine.items():
        left = [wanted[seal] for seal in seals if seal in wanted]
        has_room = bool(loose) and sum(map(weight, left)) < MAX_LOAD // 2
        if 2 * len(left) <= len(seals) or has_room:
            changes[name] = None
            loose += left
    names = (name for name in map(str, count()) if name not in mine or name in changes)
    for name, batch in zip(names, batches(loose), strict=False):
        changes[name] = [entry.raw for entry in batch]
    for entry in new:
        if weight(entry) > MAX_LOAD:
            changes.update(halves(entry))
    return changes
