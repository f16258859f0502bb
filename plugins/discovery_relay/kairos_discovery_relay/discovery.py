"""The discovery `relay` that the agent runs. It loads the member's side only if there is a relay to use."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, PeerId, Severity
from kairos_discovery_relay.known import relays_to_use
from kairos_discovery_relay.settings import RelaySettings

if TYPE_CHECKING:
    from kairos_discovery_relay.client.client import Member

NO_RELAY = "none is asked: neither p2p.relays nor another node names one"

LOOK = 15.0
"""Seconds between two looks for relays that other nodes have named. Raising it takes them up later."""


class RelayDiscovery(Discovery):
    """Finds the peers that are at the same relays, and gives detours to them: local addresses that lead there."""

    def __init__(self, settings: RelaySettings | None = None) -> None:
        self._relays = (settings or RelaySettings()).relays
        self._member: Member | None = None
        self._wake = asyncio.Event()

    async def run(self, beacon: DiscoveryHost) -> None:
        """Stay connected to the relays until cancelled: those of `p2p.relays`, else those that other nodes name.

        Raises NetworkError when the beacon lends no secret or no peer ID.
        """
        beacon.relay_hints.changed = self._wake.set
        while True:
            relays = relays_to_use(self._relays, beacon)
            if relays:
                await self._take_part(relays, beacon)
            else:
                await self._pause()

    async def _pause(self) -> None:
        """Wait until the next look is due, another discovery has found relays, or the member has ended."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOK):
                await self._wake.wait()
        self._wake.clear()

    async def _take_part(self, relays: Sequence[str], beacon: DiscoveryHost) -> None:
        """Stay connected to these relays until others are to be used."""
        from kairos_discovery_relay.client.client import Member  # noqa: PLC0415 - 1 MB in each agent

        self._member = Member(relays, beacon, is_configured=bool(self._relays))
        taking_part = asyncio.create_task(self._member.run(), name="relay: member")
        taking_part.add_done_callback(lambda _: self._wake.set())
        try:
            while not taking_part.done() and relays_to_use(self._relays, beacon) == relays:
                await self._pause()
            if taking_part.done():
                await taking_part
        finally:
            self._member = None
            taking_part.cancel()
            await asyncio.wait([taking_part])

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        return self._member.detour(service, port, peer) if self._member is not None else None

    def relay_to(self, peer: PeerId) -> str | None:
        return self._member.relay_to(peer) if self._member is not None else None

    def examine(self) -> Sequence[Finding]:
        return self._member.findings() if self._member is not None else [Finding("relay", Severity.OK, NO_RELAY)]
