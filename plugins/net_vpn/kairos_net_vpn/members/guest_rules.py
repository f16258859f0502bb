"""Configures WireGuard guest devices. A restricted one gets addresses only while its firewall rules are loaded."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_network

from kairos_net_vpn.dataplane.messages import SetPeer
from kairos_sdk.firewall.guest_filter import FilteredGuest, GuestFilter
from kairos_sdk.overlay.guests import AdmittedGuest, guest_psk

CHECK_INTERVAL = 5.0
"""Seconds between two updates of the rules, which name the networks of this machine."""


def configure_guests(
    peers: Mapping[bytes, SetPeer], admitted: Mapping[bytes, AdmittedGuest], secret: bytes
) -> dict[bytes, SetPeer]:
    """Return the list of VPN peers, after setting each WireGuard guest's pre-shared key and keepalive interval.

    Phones are often offline. So the data plane starts a handshake with a guest only when it has a packet for it, or
    when the guest has both an endpoint and a keepalive.
    """
    configured = dict(peers)
    for key, admission in admitted.items():
        if key in configured:
            keepalive = admission.peer.keepalive if admission.peer.endpoint else 0
            configured[key] = replace(
                configured[key], eager=keepalive > 0, psk=guest_psk(secret, key), keepalive=float(keepalive)
            )
    return configured


class GuestRules:
    """Keeps the firewall rules (`GuestFilter`) in sync with the current WireGuard guest devices."""

    def __init__(self, guest_filter: GuestFilter) -> None:
        self.filter = guest_filter
        self._guests: dict[bytes, FilteredGuest] = {}
        self._changed = asyncio.Event()

    def restrict(self, peers: Mapping[bytes, SetPeer], admitted: Mapping[bytes, AdmittedGuest]) -> dict[bytes, SetPeer]:
        """Return the data plane's peers. A WireGuard guest gets no IP address until its firewall rules are loaded."""
        guests = {
            key: FilteredGuest(
                access=admission.peer.access,
                sources=frozenset(map(ip_network, (*peer.addresses, *peer.routes, *peer.standby))),
            )
            for key, admission in admitted.items()
            if admission.peer.access.is_restricted and (peer := peers.get(key))
        }
        if guests != self._guests:
            self._guests = guests
            self._changed.set()
        blocked = self.filter.blocked(guests)
        return {**peers, **{key: replace(peers[key], addresses=(), routes=(), standby=()) for key in blocked}}

    def recheck(self) -> None:
        """Schedule a check of the firewall rules. WireGuard guests are blocked while their rules are missing."""
        if self.filter.is_in_use:
            self._changed.set()

    async def maintain(self, refresh: Callable[[], None], flush: Callable[[], Awaitable[object]]) -> None:
        """Keep the firewall rules for WireGuard guest devices loaded in the kernel until the task is cancelled.

        `refresh` calls `restrict` and sends the result; `flush` returns when the data plane has read all that was sent.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL if self.filter.is_in_use else None):
                    await self._changed.wait()
            self._changed.clear()
            await flush()  # remove a guest from the data plane before deleting its rules
            if not self._changed.is_set() and await self.filter.load(self._guests):
                refresh()
