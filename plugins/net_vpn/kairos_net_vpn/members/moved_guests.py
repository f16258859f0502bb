"""Gives this node's WireGuard guests new addresses after the VPN's subnet has changed, and reports their old files."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

from kairos_core import Finding, NetworkError, NetworkHost, Severity
from kairos_core.model import Command, Remedy
from kairos_net_vpn.members.admin_requests import AdminRequests
from kairos_sdk.overlay.guests import GUESTS_TOPIC


class MovedGuests:
    """Keeps the addresses of this node's guests inside the pool."""

    def __init__(self, host: NetworkHost, pool: IPv4Network, requests: AdminRequests) -> None:
        self._host = host
        self._pool = pool
        self._requests = requests
        self._failures: dict[str, str] = {}

    async def move(self) -> None:
        """Move guests until cancelled. Some appear late: after their approval, or from a replaced machine."""
        changes = self._host.changes()
        checked = None
        while True:
            entry = self._host.published(GUESTS_TOPIC).get(self._host.identity.peer_id)
            if entry != checked or self._failures:
                checked = entry
                await self.move_once()
            await anext(changes)

    async def move_once(self) -> None:
        """Give a new address to each guest that has none in the pool."""
        failures = {}
        for name, guest in self._requests.own_peers().items():
            if not self._is_in_pool(guest.address):
                try:
                    await self._move(name, guest.former_address or guest.address)
                except NetworkError as error:
                    failures[name] = str(error)
        self._failures = failures

    def examine(self) -> Iterator[Finding]:
        """Yield a finding for each guest that cannot connect with its present file."""
        for name, guest in self._requests.own_peers().items():
            if name in self._failures:
                message = f"the WireGuard guest {name} has no address in {self._pool}: {self._failures[name]}"
                remedy = Remedy("enlarge p2p.vpn.subnet, or run: ", Command(f"kairos vpn peer remove {name}"))
            elif guest.former_address:
                message = f"the WireGuard guest {name} has moved from {guest.former_address} to {guest.address}"
                remedy = Remedy("update the file on that device from: ", Command(f"kairos vpn peer show {name}"))
            else:
                continue
            yield Finding("VPN guests", Severity.WRONG, message, remedy, code="guest-moved", subject=name)

    async def _move(self, name: str, in_file: IPv4Address) -> None:
        address = await self._lease(name, in_file)
        guest = self._requests.own_peers().get(name)
        if guest is None:  # it was removed meanwhile
            self._host.release(self._pool, name)
            return
        former = None if address == in_file else in_file
        self._requests.replace_guest(name, replace(guest, address=address, former_address=former))

    async def _lease(self, name: str, in_file: IPv4Address) -> IPv4Address:
        """Prefer the address in the guest's file, which works again if the owner has undone the change."""
        if self._is_in_pool(in_file):
            with suppress(NetworkError):
                return await self._host.lease(self._pool, in_file, guest=name)
        return await self._host.lease(self._pool, guest=name)

    def _is_in_pool(self, address: IPv4Address) -> bool:
        return self._pool[0] < address < self._pool[-1]
