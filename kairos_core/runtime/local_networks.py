"""Follows this machine's LAN addresses, and its router."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import closing

from kairos_core.gossip.membership import MemberState
from kairos_core.host import netlink
from kairos_core.host.lan_addresses import LanAddress, lan_addresses
from kairos_core.host.router import Router
from kairos_core.node.state_machine import LOOK_AT_ADDRESSES

MIN_INTERVAL = 1.0
"""Seconds between two reads while addresses keep changing, as they do while pods start."""


class LocalNetworks:
    """The LANs that this machine is in."""

    def __init__(self) -> None:
        self.router = Router()
        self._addresses: list[LanAddress] | None = None

    @property
    def addresses(self) -> list[LanAddress]:
        """The addresses at the last read, with those of the default route first."""
        if self._addresses is None:
            self._addresses = lan_addresses()
        return self._addresses

    def has_member(self, member: MemberState) -> bool:
        """Return True if a member last answered from one of these LANs."""
        source = member.last_source
        return source is not None and any(each.is_near(source) for each in self.addresses)

    async def follow(self, after_read: Callable[[], None], after_change: Callable[[], None]) -> None:
        """Read the addresses whenever the kernel reports a change, and periodically, until cancelled."""
        with closing(netlink.Monitor()) as monitor, closing(netlink.Cache(lan_addresses)) as cache:
            while True:
                await asyncio.sleep(MIN_INTERVAL)
                before = self.addresses
                self._addresses = cache.get()
                if self._addresses != before:
                    after_change()
                self.router.update(time.monotonic())
                after_read()
                await monitor.wait(LOOK_AT_ADDRESSES - MIN_INTERVAL)
