"""Reads the list of a holder's backups, which may be hostile.

{"request": "backups", "claim", "skip"}    {"records": [{"text", "signature", "arrival", "place", "is_damaged"}, …],
                                            "more", "forgotten"}
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

from kairos_core import Drop, PeerId, ProtocolError, TransportError
from kairos_sdk.peers.messages import Message
from kairos_volumes.shared_parts import SharedParts

PAGE = 80
"""Records in one answer."""

MAX_PAGES = 100
"""Answers that one machine may use for the latest backups of all claims."""

MAX_PAGES_OF_CLAIM = 20
"""The same for one claim, which has about 35 backups from each machine that has had it."""

PATIENCE = 20.0
"""Seconds that a machine may take for the list of one claim, while no command waits for it."""


@dataclass(slots=True)
class Holding:
    """A machine's backups of one claim, by digest, and not yet verified.

    `forgotten` is the last order to forget backups that it has carried out, or 0.
    """

    items: dict[str, dict[str, Any]] = field(default_factory=dict)
    forgotten: float = 0

    @property
    def intact(self) -> set[str]:
        """The digests of the backups that have all their files."""
        return {digest for digest, item in self.items.items() if not item.get("is_damaged")}


async def pages(parts: SharedParts, peer: PeerId, claim: str) -> AsyncIterator[Message]:
    """Yield a machine's answers, each with a list of `records`. Raises KairosError, also if there are too many."""
    skip = 0
    for _ in range(MAX_PAGES_OF_CLAIM if claim else MAX_PAGES):
        reply = await parts.ask(peer, {"request": "backups", "claim": claim, "skip": skip})
        records = reply.get("records")
        if not isinstance(records, list) or (reply.get("more") and not records):
            break
        yield {**reply, "records": records[:PAGE]}
        if not reply.get("more"):
            return
        skip += min(len(records), PAGE)
    raise ProtocolError(Drop.MALFORMED, "the list of backups")


async def ask_holder(parts: SharedParts, peer: PeerId, claim: str) -> Holding:
    """Return a machine's backups of a claim, or the latest ones of all claims. Raises KairosError."""
    holding = Holding()
    try:
        async with asyncio.timeout(PATIENCE):
            async for reply in pages(parts, peer, claim):
                if type(forgotten := reply.get("forgotten", 0)) in (int, float):
                    holding.forgotten = forgotten
                for item in reply["records"]:
                    if isinstance(item, dict) and isinstance(text := item.get("text"), str):
                        holding.items[hashlib.sha256(text.encode(errors="replace")).hexdigest()] = item
    except TimeoutError:
        raise TransportError(f"it has not listed its backups within {PATIENCE:.0f} s") from None
    return holding
