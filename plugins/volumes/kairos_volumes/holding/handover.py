"""Hands on the backups of a machine that is about to be removed.

{"request": "hand_over", "peer", "is_trial", "id"}    {"state": "working"}, or {"state": "done", "claims": [`Outcome`]}

A master answers this, or the machine itself. Any member may ask, because the result is at most one more copy of each
backup. Repeat the request with the same random `id` until it is done, and no claim is still `copying`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from kairos_core import KairosError, PeerId
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import clean
from kairos_volumes.backup.copies import COPIES
from kairos_volumes.holding.listing import ask_holder
from kairos_volumes.holding.owners import Owned, Owners
from kairos_volumes.holding.spreading import Spread, Spreader, candidates
from kairos_volumes.record import CLAIM, Record, read_peers
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.steps import Steps
from kairos_volumes.topics import HOLDERS, VOLUMES, of_master

MAX_CLAIMS = 300
"""Claims in one answer. Those that would lose backups come first."""

RELAY_TIME = 10.0
"""Seconds that a command's agent waits for each machine that could direct the work."""


class Outcome(NamedTuple):
    """The numbers of a claim's backups that would be `lost`, or `short` of copies, or that others are `copying`."""

    claim: str
    lost: int
    short: int
    copying: int
    reason: str


class Handover:
    """Directs the work, and finds a machine to direct it for a command."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._host = parts.host
        self._owners = Owners(parts)
        self._steps = Steps()
        self._commands: dict[PeerId, str] = {}

    async def run(self) -> None:
        async with self._steps:
            await asyncio.Future()

    async def ask(self, peer: PeerId, command: str, *, is_trial: bool) -> Message:
        """Return the answer to "hand_over", or the state "unreachable" with the claims that only that machine has."""
        if not self._host.cluster_entries(VOLUMES) and not self._host.cluster_entries(HOLDERS):
            return {"state": "done", "claims": []}
        reason = ""
        if self._host.is_online(peer):
            master = of_master(self._host, VOLUMES)[0]
            request = {"request": "hand_over", "peer": str(peer), "is_trial": is_trial, "id": command}
            for director in dict.fromkeys((master or peer, peer)):
                try:
                    async with asyncio.timeout(RELAY_TIME):
                        return await self._parts.ask(director, request)
                except (KairosError, TimeoutError) as error:
                    reason = str(error) or "it does not answer"
        return {"state": "unreachable", "reason": reason, **await self.last_copies_on(peer)}

    async def last_copies_on(self, peer: PeerId) -> dict[str, list[str]]:
        """Return the claims whose backups may be lost with a machine, without asking it.

        It is the `only` holder by its own last word, or by that of their nodes. Of the `unconfirmed` ones, no other
        holder both answers now and stays.
        """
        if not self._host.cluster_entries(VOLUMES) and not self._host.cluster_entries(HOLDERS):
            return {"only": [], "unconfirmed": []}
        only = self._host.cluster_entries(HOLDERS).get(peer, {}).get("only")
        claims = {each for each in only if isinstance(each, str)} if isinstance(only, list) else set()
        members = {each.peer.short for each in self._host.cluster_members()}
        held: dict[str, set[str]] = {}
        with suppress(KairosError, TimeoutError):
            async with asyncio.timeout(RELAY_TIME / 2):
                volumes = await self._owners.volumes()
            held = {claim: members & {*each.holders} for claim, each in volumes.items() if peer.short in each.holders}
        claims |= {claim for claim, holders in held.items() if holders == {peer.short}}
        named = set().union(*held.values())
        others = [each for each in self._staying() if each.short in named and each != peer]
        confirmed = set().union(*await asyncio.gather(*map(self._claims_on, others)))
        return {
            "only": sorted(filter(CLAIM.fullmatch, claims)),
            "unconfirmed": sorted(filter(CLAIM.fullmatch, held.keys() - claims - confirmed)),
        }

    def _staying(self) -> list[PeerId]:
        return [each.peer for each in self._host.cluster_members() if each.alive and not each.is_leaving]

    async def _claims_on(self, holder: PeerId) -> set[str]:
        """Return the claims of which a machine has a backup now, or none if it does not answer."""
        with suppress(KairosError, TimeoutError):
            async with asyncio.timeout(RELAY_TIME / 2):
                latest = await ask_holder(self._parts, holder, "")
            return {record.claim for record in (await asyncio.to_thread(_verified, latest.items)).values()}
        return set()

    async def on_hand_over(self, caller: PeerId, request: Message) -> Message:
        [peer] = read_peers([request.get("peer")])
        if peer != self._parts.me:
            self._parts.require_master(self._parts.me)
        if not self._host.is_online(peer):
            raise OperationError("it is offline")
        is_trial = request.get("is_trial") is True
        command = clean(request.get("id"), 16)
        if self._commands.get(peer) != command:  # the result for an interrupted command would be out of date
            self._commands[peer] = command
            await self._steps.cancel(str(peer))
        return await self._steps.poll(f"{peer} {is_trial}", lambda: self._hand_over(peer, is_trial=is_trial))

    async def _hand_over(self, peer: PeerId, *, is_trial: bool) -> Message:
        latest = await ask_holder(self._parts, peer, "")
        records = await asyncio.to_thread(_verified, latest.items)
        claims = sorted({record.claim for record in records.values()})
        volumes = await self._owners.volumes(claims)
        spreader = Spreader(self._parts)
        outcomes = []
        has_copied = False
        has_expired = False
        async with self._parts.client.keep_open():
            for claim in claims:
                spread = await self._find(spreader, peer, claim, volumes.get(claim))
                outcomes.append(await self._fill(spreader, spread, volumes.get(claim), records, is_trial=is_trial))
                has_copied |= spread.has_copied
                has_expired |= bool(spread.expired)
        # A holder may now want backups that it has called expired, because they belong to the group of a new one.
        if has_copied and has_expired:
            return {"state": "working"}
        outcomes = [each for each in outcomes if each.lost or each.short or each.copying]
        outcomes.sort(key=lambda each: (not each.lost, not each.copying))
        return {"state": "done", "claims": [each._asdict() for each in outcomes[:MAX_CLAIMS]]}

    async def _find(self, spreader: Spreader, peer: PeerId, claim: str, volume: Owned | None) -> Spread:
        holding = await ask_holder(self._parts, peer, claim)
        staying = set(self._staying()) - {peer}
        peers = [each for each in candidates(self._parts, claim, volume) if each in staying]
        spread = Spread(claim=claim, source=peer, digests=sorted(holding.intact), candidates=peers)
        await spreader.find(spread)
        return spread

    async def _fill(
        self, spreader: Spreader, spread: Spread, volume: Owned | None, vital: Mapping[str, Record], *, is_trial: bool
    ) -> Outcome:
        await spreader.fill(spread, vital, is_trial=is_trial)
        spread.wanted = min(len(spread.candidates), COPIES)
        short = set(spread.lacking())
        spread.wanted = 1
        owner = next(
            (each.peer for each in self._host.cluster_members() if volume and str(each.peer) == volume.owner), None
        )
        if spread.lacking() and owner and owner != spread.source and owner in self._staying():
            spread.holdings = {}  # a copy on the volume's own machine is better than none
            await spreader.ask(spread, owner)
            await spreader.fill(spread, vital, is_trial=is_trial)
        lost = set(spread.lacking())
        copying = {digest for each in spread.promised.values() for digest in each}
        reason = spreader.explain(spread) or ("No other machine is online" if lost else "")
        return Outcome(spread.claim, len(lost), len(short - lost), len(copying), reason[:400])


def _verified(items: Mapping[str, Any]) -> dict[str, Record]:
    records = {}
    for digest, item in items.items():
        with suppress(KairosError):
            records[digest] = Record.from_json(item)
    return records
