"""The node's implementation of `NetworkHost`, which also leases the VPN addresses."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Mapping
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from kairos_core.cluster.addresses import leases as addresses
from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import NetworkError
from kairos_core.host.threads import finish_in_thread
from kairos_core.interfaces import NetworkHost, PeerLink
from kairos_core.ledger.buckets import LEASES
from kairos_core.model import Address, PeerId, PodNetworks
from kairos_core.node.replica import INTRODUCTION
from kairos_core.runtime.clock import wait_until_set
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.last_lease import LastLease
from kairos_core.runtime.leases import ALL_ADDRESSES, Leases
from kairos_core.runtime.plugin_hosts import BARE, NodeCallbacks, publish_topic, read_topic

LEASE_PAUSE = 0.15
"""Seconds between claiming an address and using it: time for a simultaneous claim of the same to arrive."""

LONGEST_LEASE_PAUSE = 2.0
"""Seconds to which that pause grows while claims keep losing."""


class NodeNetworkHost(NetworkHost):
    """Gives one network plugin access to the node (see `NetworkHost`).

    Its method `guard` returns when an address lease is lost.
    """

    def __init__(
        self, driver: GossipDriver, keyring: Keyring, state_directory: Path, around: NodeCallbacks = BARE
    ) -> None:
        self.identity = driver.gossip.identity
        self.state_directory = state_directory
        self._driver = driver
        self._keyring = keyring
        self._last_lease = LastLease(state_directory, driver.me)
        self._leases = around.leases or Leases(driver)
        self._leased: list[tuple[IPv4Network, IPv4Address]] = []
        self._announced: IPv4Address | None = None
        self._callbacks = around
        self._is_lost = False
        self._is_static = False
        self._wanted: IPv4Address | None = None  # the configured address
        self.is_outdated = False
        """True if the attachment must be renewed, keeping its address."""

    @property
    def is_needed(self) -> bool:
        return self._callbacks.goes_on() and not self._is_lost

    @property
    def has_ipv6_pods(self) -> bool:
        return self._callbacks.has_ipv6_pods

    @property
    def pods(self) -> PodNetworks | None:
        return self._callbacks.pods()

    @property
    def external_address(self) -> Address | None:
        return self._callbacks.external_address()

    @property
    def is_bridge(self) -> bool:
        return self._callbacks.is_bridge

    def probing_host(self) -> str | None:
        return next(filter(None, (discovery.probing_host() for discovery in self._callbacks.discoveries)), None)

    async def outside_of(self, udp: socket.socket) -> Address | None:
        for discovery in self._callbacks.discoveries:
            if (address := await discovery.outside_of(udp)) is not None:
                return address
        return None

    def mapped(self, port: int) -> Address | None:
        return self._callbacks.mapped(port)

    def secret(self, purpose: str) -> bytes:
        return self._keyring.secret("network " + purpose)

    def current_secret(self, purpose: str) -> bytes:
        return self._keyring.current_secret("network " + purpose)

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        publish_topic(self._driver, topic, value)

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        entries = read_topic(self._driver, topic)
        return self._callbacks.approvals.filter(topic, entries) if self._callbacks.approvals else entries

    def links(self) -> tuple[PeerLink, ...]:
        members = self._driver.gossip.membership.members.values()
        return tuple(PeerLink(member.peer, member.address, member.alive) for member in members)

    def leases(self, pool: IPv4Network) -> Mapping[IPv4Address, PeerId]:
        return self._leases.holders(pool)

    async def lease(self, pool: IPv4Network, wanted: IPv4Address | None = None, *, guest: str = "") -> IPv4Address:
        self._leases.pool = pool
        if not guest:
            self._is_static = wanted is not None
            self._wanted = wanted or self._wanted  # a network asks for any address if that one is taken
        await wait_until_set(self._driver.introduced, INTRODUCTION)  # the first sync shows the existing leases
        if not guest and not self._claimed(pool, guest):  # leases are not visible while pending approval
            await self._driver.admitted.wait()
        pause = LEASE_PAUSE
        while True:
            address = self._candidate(pool, wanted, guest)
            if self._claim(pool, address, guest):
                await asyncio.sleep(pause)
                pause = min(2 * pause, LONGEST_LEASE_PAUSE)
            if self.leases(pool).get(address) == self._driver.me:
                self._release_others(pool, address, guest)
                self._release_former_pools(address, guest)
                if not guest:
                    self._leased.append((pool, address))
                    await finish_in_thread(self._last_lease.save, address)
                return address

    def pool_of(self, address: IPv4Address) -> IPv4Network | None:
        """Return the pool from which a network has leased this address, or None if none has."""
        return next((pool for pool, leased in self._leased if leased == address), None)

    def announce(self, address: IPv4Address) -> None:
        """Claim the lease of an address that another program has assigned, so that peers see this node in the VPN.

        Unlike `lease`, this neither waits nor gives way to a rival, because the node cannot choose another address.
        The rival is usually the same machine before it was reinstalled.
        """
        self._announced = address
        with contextlib.suppress(ValueError):  # the ledger is full, which the status reports; `guard` tries again
            self._claim(ALL_ADDRESSES, address, "")
            if not self._leased:
                self._release_others(ALL_ADDRESSES, address, "")

    def release(self, pool: IPv4Network, guest: str) -> None:
        self._release_others(pool, None, guest)

    def changes(self) -> AsyncIterator[None]:
        return self._driver.changes()

    def dropped(self, drop: str, count: int = 1) -> None:
        self._driver.gossip.drops[drop] += count

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        return self._callbacks.detour(service, port, peer)

    def renew(self) -> None:
        self.is_outdated = True
        self._driver.wake()

    async def guard(self) -> None:
        """Wait until another node takes one of our leased addresses, or the network must be attached again."""
        async for _ in self._driver.changes():
            if self.is_outdated:
                return
            if self.must_move or any(
                self.leases(pool).get(address) != self._driver.me for pool, address in self._leased
            ):
                self._is_lost = True
                return
            if self._announced is not None:
                self.announce(self._announced)

    @property
    def missed_address(self) -> IPv4Address | None:
        """The configured address, if this node has leased another one, because that one was taken."""
        is_missed = any(self._wanted and self._wanted in pool and self._wanted != own for pool, own in self._leased)
        return self._wanted if is_missed else None

    @property
    def must_move(self) -> bool:
        """True if this node must give up its address for the configured one, or for that of a machine it replaces."""
        missed = self.missed_address
        if missed and missed not in {**self._leases.holders(), **self._leases.reserved(ALL_ADDRESSES)}:
            return True
        return any(self._inherited(pool) not in (None, address) for pool, address in self._leased)

    def _inherited(self, pool: IPv4Network) -> IPv4Address | None:
        dead = None if self._is_static else self._callbacks.inherited()
        if dead is None or not pool[0] < dead.address < pool[-1]:
            return None
        return dead.address if self.leases(pool).get(dead.address) in (None, dead.peer, self._driver.me) else None

    def _candidate(self, pool: IPv4Network, wanted: IPv4Address | None, guest: str) -> IPv4Address:
        """Return the next VPN address that this node should try to lease. Raises NetworkError.

        First, withdraw this node's requests for addresses that other nodes have won.
        """
        me = self._driver.me
        held = self.leases(pool)
        for address in self._claimed(pool, guest):
            if held.get(address) != me:
                self._driver.publish(LEASES, f"{address}/{me}", None)
        mine = self._claimed(pool, guest)
        if wanted is not None and wanted not in pool:
            raise NetworkError(
                f"the address {wanted} is not in the VPN subnet {pool}. Choose an address in that subnet, or another "
                "subnet"
            )
        if not guest and (inherited := self._inherited(pool)):
            return inherited
        if mine and wanted in (None, *mine):
            return wanted or min(mine)
        last = None if guest else self._last_lease.load()
        if last and wanted in (None, last) and pool[0] < last < pool[-1] and self._leases.would_regain(last):
            return last
        if wanted is not None:
            self._leases.require_available(pool, wanted, guest)
            return wanted
        reserved = self._leases.reserved(pool)
        own = None if guest else addresses.held_by(me, reserved)
        return own or addresses.free_address(pool, me, {**reserved, **held}) or self._leases.last_resort(pool)

    def _claim(self, pool: IPv4Network, address: IPv4Address, guest: str) -> bool:
        """Request a VPN address in the ledger. Return False if this node has already requested that address."""
        if address in self._claimed(pool, guest):
            return False
        # A bridge's claim also weighs less than a node's.
        claim = addresses.Claim(address, self._driver.me, 0, -1 if self._leases.is_bridge else 0, guest)
        if address in self._leases.abandoned(pool):
            self._leases.outweigh(claim, (each for each in self._leases.claims() if each.address == address))
        else:
            self._driver.publish(LEASES, claim.holding.key, claim.value)
        return True

    def _claimed(self, pool: IPv4Network, guest: str) -> list[IPv4Address]:
        """Return the VPN addresses that this node claims for a WireGuard client, or for itself if `guest` is empty."""
        mine = (claim for claim in self._leases.claims() if claim.peer == self._driver.me and claim.guest == guest)
        return [claim.address for claim in mine if pool[0] < claim.address < pool[-1]]

    def _release_former_pools(self, kept: IPv4Address, guest: str) -> None:
        """Withdraw the claims from before a change of the subnet. Peers would keep using those addresses."""
        in_use = {kept, self._announced, *(address for _, address in self._leased)}
        for address in self._claimed(ALL_ADDRESSES, guest):
            if address not in in_use:
                self._driver.publish(LEASES, f"{address}/{self._driver.me}", None)

    def _release_others(self, pool: IPv4Network, kept: IPv4Address | None, guest: str) -> None:
        for address in self._claimed(pool, guest):
            if address != kept:
                self._driver.publish(LEASES, f"{address}/{self._driver.me}", None)
