"""The discovery plugin `relay`, and its settings. It imports the relay client only if there is a relay to use."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, PeerId, Settings, Severity, setting
from kairos_core.system import IS_LINUX
from kairos_discovery_relay.relay_selection import relays_to_use

if TYPE_CHECKING:
    from kairos_discovery_relay.client.client import RelayClient

NO_RELAY = "not in use: p2p.relays is empty, and no other node publishes a relay"

NEEDS_LINUX = Finding(
    "relay",
    Severity.NOTE,
    "this network has a relay, but only Linux can use it",
    "if this machine reaches no node, run the bridge in a Linux virtual machine",
    code="relay-needs-linux",
)
"""The client gives each peer a loopback address of its own. macOS has only one, and Windows lacks `recvmsg`."""

CHECK_INTERVAL = 15.0
"""Seconds between checks for relays that other nodes have published."""


class RelaySettings(Settings):
    """The relay settings in the configuration section `p2p`. `kairos_core` reads them too, and validates addresses."""

    relays: tuple[str, ...] = setting(
        default=(), description="Relays (HOST:PORT) for nodes that cannot connect directly (extension)."
    )


class RelayDiscovery(Discovery):
    """Finds peers that are connected to the same relays, and provides a loopback address for reaching each peer."""

    def __init__(self, settings: RelaySettings | None = None) -> None:
        self._relays = (settings or RelaySettings()).relays
        self._client: RelayClient | None = None
        self._wake = asyncio.Event()
        self._without_client = Finding("relay", Severity.OK, NO_RELAY)

    async def run(self, beacon: DiscoveryHost) -> None:
        """Stay connected to the relays in `p2p.relays` until cancelled. If none is set, use those that peers publish.

        Raises NetworkError if the discovery host provides no secret or no peer ID.
        """
        beacon.relay_hints.changed = self._wake.set
        while True:
            relays = relays_to_use(self._relays, beacon)
            if relays and IS_LINUX:
                await self._run_client(relays, beacon)
                continue
            if relays:
                self._without_client = NEEDS_LINUX
            await self._pause()

    async def _pause(self) -> None:
        """Wait until the next check is due, another discovery plugin finds relays, or the relay client stops."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_INTERVAL):
                await self._wake.wait()
        self._wake.clear()

    async def _run_client(self, relays: Sequence[str], beacon: DiscoveryHost) -> None:
        """Stay connected to these relays until a different set of relays is selected."""
        from kairos_discovery_relay.client.client import RelayClient  # noqa: PLC0415 - saves 1 MB

        beacon.has_other_sites = True
        self._client = RelayClient(relays, beacon, is_configured=bool(self._relays))
        task = asyncio.create_task(self._client.run(), name="relay: member")
        task.add_done_callback(lambda _: self._wake.set())
        try:
            while not task.done() and relays_to_use(self._relays, beacon) == relays:
                await self._pause()
            if task.done():
                await task
        finally:
            self._client = None
            task.cancel()
            await asyncio.wait([task])

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        return self._client.detour(service, port, peer) if self._client is not None else None

    def relay_to(self, peer: PeerId) -> str | None:
        return self._client.relay_to(peer) if self._client is not None else None

    def examine(self) -> Sequence[Finding]:
        return self._client.findings() if self._client is not None else [self._without_client]
