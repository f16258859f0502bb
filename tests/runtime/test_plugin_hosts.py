import asyncio
import time
from ipaddress import IPv4Address, IPv4Network

import pytest

from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import NetworkError, ProtocolError
from kairos_core.ledger.buckets import LEASES
from kairos_core.model import Address, PodNetworks
from kairos_core.runtime import network_host
from kairos_core.runtime.discovery_host import NodeDiscoveryHost, SharedResources
from kairos_core.runtime.network_host import NodeNetworkHost
from kairos_core.runtime.plugin_hosts import NodeCallbacks
from kairos_testing.stores import MemoryStore
from kairos_testing.transports import token_for_test

POOL = IPv4Network("10.1.0.0/30")  # two addresses
KEYRING = Keyring(token_for_test())


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(network_host, "INTRODUCTION", 0.01)
    monkeypatch.setattr(network_host, "LEASE_PAUSE", 0.01)


def host_of(peer, tmp_path) -> NodeNetworkHost:
    return NodeNetworkHost(peer.driver, KEYRING, tmp_path)


async def test_two_nodes_that_lease_concurrently_get_different_addresses(world, tmp_path):
    peers = [await world.peer("one"), await world.peer("two")]
    await world.meet(*peers)
    hosts = [host_of(peer, tmp_path) for peer in peers]
    held = await asyncio.gather(*(host.lease(POOL) for host in hosts))
    assert sorted(held) == list(POOL.hosts())
    for host in hosts:
        await peers[0].until(lambda host=host: len(host.leases(POOL)) == 2)
        assert dict(host.leases(POOL)) == {held[0]: peers[0].id, held[1]: peers[1].id}


async def test_a_node_keeps_only_one_address_from_a_pool(world, tmp_path):
    peer = await world.peer("one")
    first = await host_of(peer, tmp_path).lease(POOL, IPv4Address("10.1.0.1"))
    second = await host_of(peer, tmp_path).lease(POOL, IPv4Address("10.1.0.2"))
    assert dict(host_of(peer, tmp_path).leases(POOL)) == {second: peer.id}
    assert first != second


async def test_a_restarted_node_gets_the_address_it_had(world, tmp_path):
    disk: dict[tuple[str, str], bytes] = {}
    pool = IPv4Network("10.1.0.0/16")
    async with world.running("one", MemoryStore(disk)) as peer:
        before = await host_of(peer, tmp_path).lease(pool, IPv4Address("10.1.77.7"))
    async with world.running("one", MemoryStore(disk)) as peer:
        assert await host_of(peer, tmp_path).lease(pool) == before


async def test_a_node_with_an_expired_lease_regains_its_address_if_it_is_free(world, tmp_path):
    pool, address = IPv4Network("10.1.0.0/16"), IPv4Address("10.1.77.7")
    for wanted in (address, None):  # each start has an empty ledger
        async with world.running("one", MemoryStore({})) as peer:
            assert await host_of(peer, tmp_path).lease(pool, wanted) == address
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    two.driver.publish(LEASES, f"{address}/{two.id}", {"renewals": 0})
    await one.until(lambda: address in host_of(one, tmp_path).leases(pool))
    assert await host_of(one, tmp_path).lease(pool) != address


async def test_leasing_from_a_full_pool_raises_an_error(world, tmp_path):
    peers = [await world.peer(name) for name in ("one", "two", "three")]
    await world.meet(*peers)
    for peer in peers[:2]:
        await host_of(peer, tmp_path).lease(POOL)
    await peers[2].until(lambda: len(host_of(peers[2], tmp_path).leases(POOL)) == 2)
    with pytest.raises(NetworkError, match=r"all 2 addresses of the VPN subnet 10.1.0.0/30 are taken"):
        await host_of(peers[2], tmp_path).lease(POOL)


async def test_a_static_address_held_by_another_node_is_refused(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    address = await host_of(one, tmp_path).lease(POOL)
    await two.until(lambda: address in host_of(two, tmp_path).leases(POOL))
    with pytest.raises(NetworkError, match=f"{address} is held by the node {one.id}"):
        await host_of(two, tmp_path).lease(POOL, address)


async def test_an_address_outside_the_pool_is_refused_immediately(world, tmp_path):
    peer = await world.peer("one")
    with pytest.raises(NetworkError, match=r"10.9.9.9 is not in the VPN subnet 10.1.0.0/30"):
        await host_of(peer, tmp_path).lease(POOL, IPv4Address("10.9.9.9"))


async def test_the_lease_watcher_returns_when_another_node_wins_the_address(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    host = host_of(one, tmp_path)
    address = await host.lease(POOL)
    guard = asyncio.create_task(host.guard())
    await asyncio.sleep(0)
    # Both took it while they could not see each other; the other has held it for longer.
    two.driver.publish(LEASES, f"{address}/{two.id}", {"renewals": 9})
    assert not guard.done()
    await world.meet(one, two)
    await asyncio.wait_for(guard, 5)
    assert await host_of(one, tmp_path).lease(POOL) != address


async def test_a_network_is_marked_as_needed_while_kubernetes_uses_its_address(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    runs = [False]
    host = NodeNetworkHost(one.driver, KEYRING, tmp_path, NodeCallbacks(goes_on=lambda: runs[0]))
    assert not host.is_needed
    runs[0] = True
    assert host.is_needed
    address = await host.lease(POOL)
    two.driver.publish(LEASES, f"{address}/{two.id}", {"renewals": 9})
    await world.meet(one, two)
    await asyncio.wait_for(host.guard(), 5)
    assert not host.is_needed


async def test_the_lease_watcher_keeps_running_while_no_address_lease_is_lost(world, tmp_path):
    peer = await world.peer("one")
    host = host_of(peer, tmp_path)
    await host.lease(POOL)
    guard = asyncio.create_task(host.guard())
    for number in range(3):
        peer.write("values", number)
        await asyncio.sleep(0.001)
    assert not guard.done()
    guard.cancel()


async def test_malformed_address_lease_entries_are_ignored(world, tmp_path):
    peer = await world.peer("one")
    for key, value in (("nowhere", {"renewals": 1}), ("10.1.0.1", 5), ("10.1.0.2", {"renewals": "many"})):
        peer.driver.publish(LEASES, f"{key}/{peer.id}", value)
    assert dict(host_of(peer, tmp_path).leases(POOL)) == {}
    assert await host_of(peer, tmp_path).lease(POOL) in POOL


async def test_a_network_plugin_publishes_its_ledger_entry_and_reads_those_of_peers(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    host_of(one, tmp_path).publish("topic", {"port": 1})
    two.driver.publish("topic", str(two.id), [1, 2])  # no mapping: not shown
    await two.until(lambda: host_of(two, tmp_path).published("topic") == {one.id: {"port": 1}})
    host_of(one, tmp_path).publish("topic", None)
    await two.until(lambda: host_of(two, tmp_path).published("topic") == {})
    with pytest.raises(NetworkError, match="oversized"):
        host_of(one, tmp_path).publish("topic", {"large": "x" * 20_000})


async def test_a_network_plugin_gets_a_different_secret_for_each_purpose(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    host = host_of(one, tmp_path)
    assert host.secret("a") != host.secret("b")
    assert host.secret("a") == host_of(two, tmp_path).secret("a")
    assert [(link.peer, link.alive) for link in host.links()] == [(two.id, True)]
    host.dropped("spoofed", 3)
    assert one.drops["spoofed"] == 3


async def test_a_node_without_peers_also_announces_a_time_independent_discovery_name(world, monkeypatch):
    one, two = await world.peer("one"), await world.peer("two")
    discovery_host = NodeDiscoveryHost(KEYRING, one.driver, 1, lambda _: None)
    assert discovery_host.names().announce == KEYRING.rendezvous(time.time()).announce
    monkeypatch.setattr("kairos_core.runtime.discovery_host.ALONE", -1.0)
    assert len(discovery_host.names().announce) == 2
    await world.meet(one, two)
    assert len(discovery_host.names().announce) == 1


async def test_a_node_holds_a_guests_address_in_addition_to_its_own(world, tmp_path):
    pool = IPv4Network("10.1.0.0/29")
    peer = await world.peer("one")
    host = host_of(peer, tmp_path)
    guest = await host.lease(pool, guest="phone")
    own = await host.lease(pool)
    assert guest != own
    assert await host_of(peer, tmp_path).lease(pool) == own
    assert await host.lease(pool, guest="phone") == guest
    assert dict(host.leases(pool)) == {own: peer.id, guest: peer.id}
    with pytest.raises(NetworkError, match="is held by the node"):
        await host.lease(pool, own, guest="tablet")
    host.release(pool, "phone")
    assert dict(host.leases(pool)) == {own: peer.id}


async def test_losing_a_guests_address_does_not_disconnect_the_node_from_the_network(world, tmp_path):
    pool = IPv4Network("10.1.0.0/29")
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    host = host_of(one, tmp_path)
    await host.lease(pool)
    address = await host.lease(pool, guest="phone")
    guard = asyncio.create_task(host.guard())
    two.driver.publish(LEASES, f"{address}/{two.id}", {"renewals": 9})
    await one.until(lambda: host.leases(pool)[address] == two.id)
    await asyncio.sleep(0.01)
    assert not guard.done()
    guard.cancel()


async def test_a_network_plugin_can_read_the_pod_networks_of_the_engine(world, tmp_path):
    peer = await world.peer("one")
    assert host_of(peer, tmp_path).pods == PodNetworks(), "without an engine there are none"
    known = [None]
    host = NodeNetworkHost(peer.driver, KEYRING, tmp_path, NodeCallbacks(pods=lambda: known[0]))
    assert host.pods is None
    known[0] = PodNetworks("kairos0", ("10.42.1.0/24",), ("10.42.0.0/16",))
    assert host.pods == known[0]


async def test_dht_datagrams_on_the_shared_socket_go_to_the_discovery_plugin(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    host = one.transport.host
    discovery_host = NodeDiscoveryHost(
        KEYRING, one.driver, 1, lambda _: None, SharedResources(host, one.transport.send, print, tmp_path)
    )
    heard: list[tuple[bytes, Address]] = []
    with discovery_host.lane(lambda data, source: heard.append((data, source))) as send:
        two.transport.send(b"d1:y1:qe", one.address)
        two.transport.send(b"\x01 a datagram of the gossip, cut off", one.address)
        await world.until(lambda: heard and one.drops)
        assert (heard, one.drops) == ([(b"d1:y1:qe", two.address)], {"unknown_key": 1})
        with pytest.raises(NetworkError, match="two discovery plugins"), discovery_host.lane(print):
            pass
        send(b"d1:y1:re", two.address)
        await world.until(lambda: two.drops == {"truncated": 1})
    two.transport.send(b"d1:y1:qe", one.address)
    await world.until(lambda: one.drops.get("truncated"))
    assert len(heard) == 1


async def test_datagrams_that_a_discovery_plugin_rejects_are_counted(world, tmp_path, caplog):
    one, two = await world.peer("one"), await world.peer("two")
    discovery_host = NodeDiscoveryHost(
        KEYRING, one.driver, 1, print, SharedResources(one.transport.host, one.transport.send, print, tmp_path)
    )

    def receive(data: bytes, _source: Address) -> None:
        raise ProtocolError("dht_malformed") if data == b"d" else KeyError(data)

    with discovery_host.lane(receive):
        for datagram in (b"d", b"d1", b"d2"):
            two.transport.send(datagram, one.address)
        await world.until(lambda: sum(one.drops.values()) == 3)
    assert one.drops == {"dht_malformed": 1, "unhandled": 2}
    assert len([record for record in caplog.records if record.exc_info]) == 1


async def test_a_discovery_plugin_can_derive_secrets_and_see_if_the_node_is_alone(world, tmp_path):
    one, two = await world.peer("one"), await world.peer("two")
    discovery_host = NodeDiscoveryHost(
        KEYRING, one.driver, 1, print, SharedResources(one.transport.host, one.transport.send, print, tmp_path)
    )
    assert (discovery_host.is_alone, discovery_host.state_directory) == (True, tmp_path)
    assert discovery_host.secret("page a") != discovery_host.secret("page b")
    assert discovery_host.secret("page a") != host_of(one, tmp_path).secret("page a")
    await world.meet(one, two)
    assert not discovery_host.is_alone


async def test_a_discovery_plugin_can_report_addresses_even_without_a_shared_socket(world):
    one, found = await world.peer("one"), []
    discovery_host = NodeDiscoveryHost(KEYRING, one.driver, 1, found.append)
    discovery_host.knock(one.address)
    assert (found, discovery_host.state_directory) == ([one.address], None)
    with pytest.raises(NetworkError, match="cannot use the node's UDP socket"):
        discovery_host.lane(print)


async def test_network_and_discovery_plugins_can_read_the_routers_port_mapping(world, tmp_path):
    peer = await world.peer("one")
    host, discovery_host = host_of(peer, tmp_path), NodeDiscoveryHost(KEYRING, peer.driver, 7373, lambda _: None)
    assert host.mapped(51820) is discovery_host.mapped is None
    around = NodeCallbacks(mapped=lambda port: Address("203.0.113.5", port + 1))
    host = NodeNetworkHost(peer.driver, KEYRING, tmp_path, around)
    discovery_host = NodeDiscoveryHost(KEYRING, peer.driver, 7373, lambda _: None, around=around)
    assert host.mapped(51820) == Address("203.0.113.5", 51821)
    assert discovery_host.mapped == Address("203.0.113.5", 7374)
