"""Tells the node about the peers that DNS lists."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kairos_core import Discovery, DiscoveryHost, Finding, Severity
from kairos_discovery_dns.settings import DnsSettings

SEARCH_INTERVAL = 3.0
"""Seconds between two lookups while the node waits for peers."""

IDLE_INTERVAL = 60.0
"""The same afterwards. A new machine finds the others by itself, so these lookups only heal a partition."""


class DnsDiscovery(Discovery):
    """Announces nothing: the administrator keeps the records."""

    def __init__(self, settings: DnsSettings | None = None) -> None:
        self._settings = settings or DnsSettings()
        self._is_empty = False

    async def run(self, beacon: DiscoveryHost) -> None:
        """Search until cancelled. After a NetworkError, Kairos reports it, and calls this method again."""
        if not self._settings.domain:
            await asyncio.Event().wait()
        from kairos_discovery_dns.records import look_up  # noqa: PLC0415 - it costs nothing until it is used

        while True:
            addresses = await look_up(self._settings, beacon.port)
            self._is_empty = not addresses
            for address in addresses:
                beacon.found(address)
            await asyncio.sleep(SEARCH_INTERVAL if beacon.is_waiting or beacon.is_alone else IDLE_INTERVAL)

    def examine(self) -> Sequence[Finding]:
        if not self._is_empty:
            return []
        message = f"DNS lists no peers for {self._settings.domain}"
        return [Finding("DNS discovery", Severity.NOTE, message, "add SRV or A records", code="dns-lists-no-peers")]
