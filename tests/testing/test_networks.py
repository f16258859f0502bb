"""The fake network hosts, and the faults that `check_network` catches."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import IPv4Address, IPv4Network

import pytest

from kairos_core import Address, Attachment, Network, NetworkError, NetworkHost
from kairos_testing.networks import SharedLedger, check_network

POOL = IPv4Network("10.1.0.0/30")


async def test_leases_are_unique_and_stable_until_the_pool_is_exhausted() -> None:
    ledger = SharedLedger()
    alice, bob, carol = (ledger.host(number) for number in (1, 2, 3))
    first = await alice.lease(POOL)
    assert await bob.lease(POOL, wanted=first) != first
    assert await alice.lease(POOL) == first
    assert alice.leases(POOL) == {
        IPv4Address("10.1.0.1"): alice.identity.peer_id,
        IPv4Address("10.1.0.2"): bob.identity.peer_id,
    }
    with pytest.raises(NetworkError, match="larger pool"):
        await carol.lease(POOL)


async def test_change_notifications_are_coalesced_and_none_is_lost_after_subscribing() -> None:
    ledger = SharedLedger()
    alice, bob = ledger.host(1), ledger.host(2, Address("192.0.2.2", 7))
    changes = bob.changes()
    alice.publish("topic", {"a": 1})
    alice.publish("topic", {"a": 2})
    await asyncio.wait_for(anext(changes), 1)
    assert bob.published("topic") == {alice.identity.peer_id: {"a": 2}}
    alice.publish("topic", None)
    await asyncio.wait_for(anext(changes), 1)
    assert not bob.published("topic")


async def test_fake_network_hosts_see_each_other_and_share_a_secret() -> None:
    ledger = SharedLedger()
    alice, bob = ledger.host(1), ledger.host(2, Address("192.0.2.2", 7))
    (link,) = alice.links()
    assert (link.peer, link.address, link.alive) == (bob.identity.peer_id, Address("192.0.2.2", 7), True)
    assert alice.secret("a") == bob.secret("a") != alice.secret("b")
    assert SharedLedger("another").host(1).secret("a") != alice.secret("a")


class Plain(Network):
    """A network that returns a given attachment and runs a given action."""

    def __init__(self, attachment: Attachment, act: Callable[[NetworkHost], object] = lambda host: None) -> None:
        self.attachment, self.act = attachment, act
        self.kept: list[object] = []

    def attach(self, host: NetworkHost) -> AbstractAsyncContextManager[Attachment]:
        return self._attach(host)

    @asynccontextmanager
    async def _attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        self.kept.append(self.act(host))
        yield self.attachment


async def test_a_correct_network_plugin_passes_the_conformance_check() -> None:
    await check_network(lambda: Plain(Attachment("lo", "127.0.0.1")))


async def test_the_conformance_check_catches_a_network_plugin_without_an_interface() -> None:
    with pytest.raises(AssertionError, match="no interface 'nope0'"):
        await check_network(lambda: Plain(Attachment("nope0")))


async def test_the_conformance_check_catches_a_network_plugin_that_leaks_a_task() -> None:
    tasks: list[asyncio.Task[None]] = []

    def leave(host: NetworkHost) -> None:
        tasks.append(asyncio.create_task(asyncio.sleep(60)))

    with pytest.raises(AssertionError, match="still running"):
        await check_network(lambda: Plain(Attachment(), leave))
    for task in tasks:
        task.cancel()


async def test_the_conformance_check_catches_a_network_plugin_that_publishes_a_private_key() -> None:
    def tell(host: NetworkHost) -> None:
        host.publish("vpn", {"key": host.identity.exchange_key("vpn").private_bytes_raw()})

    with pytest.raises(AssertionError, match="private key"):
        await check_network(lambda: Plain(Attachment(), tell))
