"""The discovery plugin `dht`, and its settings. It imports the DHT code only if a DHT is enabled."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, Reachability, Settings, Severity, setting
from kairos_discovery_dht.policy import BOOTSTRAP_VARIABLE, ENTRIES, OWN, PUBLIC, VARIABLE, for_metered_link, is_allowed

if TYPE_CHECKING:
    from kairos_discovery_dht.driver import DhtDriver

log = logging.getLogger("kairos.discovery.dht")


class DhtSettings(Settings):
    """The DHT settings in the configuration section `p2p`. `kairos_core` reads them too, and validates addresses."""

    disable_dht: bool = setting(default=False, description="Disable the DHT; find peers in the local network only.")
    bootstrap: tuple[str, ...] = setting(
        default=(),
        description="Nodes (HOST:PORT) of a private DHT, the same on every node; empty: the public DHT (extension).",
    )
    metered: bool = setting(
        default=False,
        description="Send less while idle, for a link that is paid by volume; failures are noticed later (extension).",
    )
    nat_probing: bool = setting(
        default=True, description="Probe for a direct path through a symmetric NAT, if hole punching fails (extension)."
    )


class DhtDiscovery(Discovery):
    """Finds peers in other IP networks through the public DHT, or through a private DHT that this node is part of."""

    def __init__(self, settings: DhtSettings | None = None, *, haste: float = 1.0) -> None:
        """Create the discovery plugin. Tests set `haste` to speed up its clock by that factor."""
        settings = settings or DhtSettings()
        self._reason = _reason_disabled(settings)
        self._policy = OWN if settings.bootstrap else PUBLIC
        if settings.metered:
            self._policy = for_metered_link(self._policy)
        self._policy = replace(self._policy, may_probe=settings.nat_probing)
        self._bootstrap = settings.bootstrap or _test_bootstrap() or ENTRIES
        self._haste = haste
        self._is_disabled = False
        self._driver: DhtDriver | None = None

    async def run(self, beacon: DiscoveryHost) -> None:
        """Exchange addresses with peers through the DHT until cancelled; then mark this node as departed in the DHT.

        Does nothing if no DHT is enabled. Raises NetworkError if the discovery host provides no socket.
        """
        if self._reason:
            self._is_disabled = True
            log.info("the DHT discovery %s", self._reason)
            await asyncio.Event().wait()
        from kairos_discovery_dht.driver import DhtDriver  # noqa: PLC0415 - saves 0.4 MB

        self._driver = DhtDriver(self._bootstrap, beacon, self._policy, self._haste)
        try:
            await self._driver.run()
        finally:
            self._driver = None

    async def outside_of(self, udp: socket.socket) -> Address | None:
        return await self._driver.outside_of(udp) if self._driver is not None else None

    def reachability(self) -> Reachability | None:
        return self._driver.reachability if self._driver is not None else None

    def probing_host(self) -> str | None:
        return self._driver.probing_host if self._driver is not None else None

    def examine(self) -> Sequence[Finding]:
        if self._is_disabled:  # set by `run`, because a CLI process may not have the agent's environment
            return [Finding("DHT", Severity.OK, self._reason)]
        return self._driver.findings if self._driver is not None else []


def _test_bootstrap() -> tuple[str, ...]:
    return tuple(os.environ.get(BOOTSTRAP_VARIABLE, "").replace(",", " ").split())


def _reason_disabled(settings: DhtSettings) -> str:
    """Return the reason why the DHT is disabled, or "" if it is enabled."""
    if settings.bootstrap:
        return ""
    if settings.disable_dht:
        return "is disabled: p2p.disable_dht is true, and p2p.bootstrap is empty"
    if not is_allowed(os.environ) and not _test_bootstrap():
        return f"is disabled: {VARIABLE} turns off the public DHT, and p2p.bootstrap is empty"
    return ""
