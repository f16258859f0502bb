"""The discovery `dht` that the agent runs. It loads the DHT node only if there is a DHT that it may ask."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, Reachability, Severity
from kairos_discovery_dht.policy import OWN, PUBLIC
from kairos_discovery_dht.public import ENTRIES, VARIABLE, is_allowed
from kairos_discovery_dht.settings import DhtSettings

if TYPE_CHECKING:
    from kairos_discovery_dht.driver import Participant

log = logging.getLogger("kairos.discovery.dht")


class DhtDiscovery(Discovery):
    """Finds peers in other IP networks through a DHT: the public one, or one's own, of which it runs a node."""

    def __init__(self, settings: DhtSettings | None = None, *, haste: float = 1.0) -> None:
        """Take the settings. `haste` multiplies the speed of the clock, for tests."""
        settings = settings or DhtSettings()
        self._reason = _reason_for_silence(settings)
        self._policy = OWN if settings.bootstrap else PUBLIC
        self._bootstrap = settings.bootstrap or ENTRIES
        self._haste, self._is_silent = haste, False
        self._participant: Participant | None = None

    async def run(self, beacon: DiscoveryHost) -> None:
        """Exchange addresses with peers through the DHT until cancelled; then mark this node's records as left.

        Where it may ask no DHT it does nothing. Raises NetworkError when the beacon lends no socket.
        """
        if self._reason:
            self._is_silent = True
            log.info("the DHT discovery %s", self._reason)
            await asyncio.Event().wait()
        from kairos_discovery_dht.driver import Participant  # noqa: PLC0415 - 0.4 MB in each agent

        self._participant = Participant(self._bootstrap, beacon, self._policy, self._haste)
        try:
            await self._participant.run()
        finally:
            self._participant = None

    async def outside_of(self, udp: socket.socket) -> Address | None:
        return await self._participant.outside_of(udp) if self._participant is not None else None

    def reachability(self) -> Reachability | None:
        return self._participant.reachability if self._participant is not None else None

    def examine(self) -> Sequence[Finding]:
        if self._is_silent:  # the environment of another process, such as a command's, does not tell
            return [Finding("DHT", Severity.OK, self._reason)]
        return self._participant.findings if self._participant is not None else []


def _reason_for_silence(settings: DhtSettings) -> str:
    """Return why no DHT is asked, "" where one is."""
    if settings.bootstrap:
        return ""
    if settings.disable_dht:
        return "has no DHT to ask, and sends nothing: p2p.disable_dht is true, and p2p.bootstrap names none"
    if not is_allowed(os.environ):
        return f"has no DHT to ask, and sends nothing: {VARIABLE} keeps this machine out of the public one"
    return ""
