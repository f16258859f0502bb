"""Finds the copies of a holder's backups on other machines, and asks for those that are missing."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from kairos_core import KairosError, Member, PeerId
from kairos_volumes.backup.copies import COPIES, rank_holders
from kairos_volumes.holding.listing import Holding, ask_holder
from kairos_volumes.holding.owners import Owned
from kairos_volumes.record import Record
from kairos_volumes.shared_parts import SharedParts


@dataclass(slots=True, kw_only=True)
class Spread:
    """The `copies` of some backups of a claim, by machine. It starts from what `source` has."""

    claim: str
    source: PeerId
    digests: Sequence[str]
    candidates: Sequence[PeerId]
    """The machines whose copies count, the preferred ones first."""
    wanted: int = COPIES
    copies: dict[PeerId, set[str]] = field(default_factory=dict)
    holdings: dict[PeerId, Holding] = field(default_factory=dict)
    promised: dict[PeerId, set[str]] = field(default_factory=dict)
    """The backups that each machine is still fetching."""
    expired: set[str] = field(default_factory=set)
    """The backups that another holder would not keep. They need no further copy."""
    has_copied: bool = False
    problems: dict[PeerId, str] = field(default_factory=dict)

    def count(self, digest: str) -> int:
        """Return the number of copies of a backup."""
        return sum(digest in each for each in self.copies.values())

    def lacking(self) -> list[str]:
        """Return the backups that have too few copies, even with those that are promised."""
        return [
            digest
            for digest in self.digests
            if digest not in self.expired
            and self.count(digest) + sum(digest in each for each in self.promised.values()) < self.wanted
        ]


def candidates(parts: SharedParts, claim: str, volume: Owned | None, known: Collection[PeerId] = ()) -> list[PeerId]:
    """Rank the online machines that could hold a claim's backups, as its node does. All holders get the same order.

    The holders of its newest backup, and those that are `known` to have older ones, need the fewest files.
    """
    members = parts.host.cluster_members()
    owner = next((each for each in members if volume and str(each.peer) == volume.owner), None)
    nobody = PeerId(hashlib.sha256(claim.encode()).digest())
    current = {each.peer for each in members if volume and each.peer.short in volume.holders}
    place = replace(owner or Member(nobody), cluster=parts.host.me.cluster)
    ranked = rank_holders(place, members, {*current, *known})
    return sorted(ranked, key=lambda peer: (peer not in current, peer not in known))


class Spreader:
    """Works on one claim after the other. A machine that does not list its backups is `silent`, and not asked again."""

    def __init__(self, parts: SharedParts) -> None:
        self.silent: dict[PeerId, str] = {}
        self._parts = parts

    async def find(self, spread: Spread) -> None:
        """Ask one candidate after the other for its backups, until enough copies are found."""
        for peer in spread.candidates:
            if peer != spread.source and peer not in spread.holdings and spread.lacking():
                await self.ask(spread, peer)

    async def ask(self, spread: Spread, peer: PeerId) -> None:
        """Note the copies that a machine has."""
        if peer not in self.silent:
            try:
                spread.holdings[peer] = await ask_holder(self._parts, peer, spread.claim)
                spread.copies[peer] = spread.holdings[peer].intact
                return
            except KairosError as error:
                self.silent[peer] = str(error)
        spread.problems[peer] = self.silent[peer]

    async def fill(self, spread: Spread, vital: Mapping[str, Record], *, is_trial: bool = False) -> None:
        """Ask the candidates that `find` has reached for the missing copies. In a trial, they only promise them.

        A machine may call one of the `vital` backups expired only if it has a later one.
        """
        for peer in sorted(spread.holdings, key=lambda peer: not spread.holdings[peer].items):
            if not (digests := [each for each in spread.lacking() if each not in spread.copies[peer]]):
                continue
            request = {"request": "copy", "claim": spread.claim, "source": str(spread.source)}
            try:
                reply = await self._parts.ask(peer, {**request, "digests": [] if is_trial else digests})
            except KairosError as error:
                if not is_trial:
                    await self.ask(spread, peer)  # it may have taken some
                spread.problems[peer] = str(error)
                continue
            held = reply.get("held")
            if is_trial or not isinstance(held, list):
                spread.promised[peer] = set(digests)
                continue
            taken = {each for each in held if isinstance(each, str)}.intersection(digests)
            spread.copies[peer] |= taken
            spread.has_copied |= bool(taken)
            for digest in set(digests) - taken:
                if digest not in vital or _has_later(spread.holdings[peer].items.values(), vital[digest]):
                    spread.expired.add(digest)
                else:
                    spread.problems[peer] = "it does not keep the backup"

    def explain(self, spread: Spread) -> str:
        """Return why the first machines hold no copy."""
        return "; ".join(f"{self._parts.name_of(peer)}: {why}" for peer, why in list(spread.problems.items())[:2])


def _has_later(items: Iterable[object], record: Record) -> bool:
    """Return True if a list has a later backup of the same series, which is at least as good."""
    for item in reversed(list(items)):
        with suppress(KairosError):
            other = Record.from_json(item)
            is_same = (other.author, other.uid) == (record.author, record.uid)
            if is_same and other.time > record.time and other.is_good >= record.is_good:
                return True
    return False
