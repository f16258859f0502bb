"""Discovery between real network namespaces, with real multicast."""

import asyncio
import random
import socket
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from threading import Barrier
from typing import Any

import pytest
from kairos_discovery_mdns import MdnsDiscovery, MdnsSettings, discovery
from kairos_discovery_mdns.instance import SERVICE_TYPE
from kairos_discovery_mdns.lan import lan_of
from kairos_discovery_mdns.responder import TTL, Responder
from zeroconf import DNSIncoming, DNSService, ServiceStateChange

from kairos_core import Address, NetworkError, netlink
from kairos_testing.discoveries import FakeDiscoveryHost, check_discovery

pytestmark = pytest.mark.system

Main = Callable[[], Coroutine[Any, Any, Any]]


async def finish(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


class Timed(FakeDiscoveryHost):
    """Records how long it took to find each address. The event `enough` is set once `wanted` addresses are found."""

    def __init__(self, network: str, port: int, wanted: int) -> None:
        super().__init__(network, port)
        self.started = time.monotonic()
        self.after: dict[Address, float] = {}
        self.wanted, self.enough = wanted, asyncio.Event()

    def found(self, address: Address) -> None:
        self.after.setdefault(address, time.monotonic() - self.started)
        if len(self.after) >= self.wanted:
            self.enough.set()


def node(port: int, within: float, *, wanted: int = 1000, network: str = "ours", **more: Any) -> Main:
    """Run a node until it finds `wanted` addresses or `within` seconds pass. Return the time of each discovery.

    `together` is a barrier at which finished nodes wait for the others, `interfaces` is the setting, and `beacon` is
    the host class. Times count from `since`, by default the node's start.
    """
    together, kind = more.pop("together", Barrier(1)), more.pop("beacon", Timed)
    since = more.pop("since", None)

    async def main() -> dict[Address, float]:
        beacon = kind(network, port, wanted)
        beacon.started = since or beacon.started
        task = asyncio.create_task(MdnsDiscovery(MdnsSettings(**more)).run(beacon))
        with suppress(TimeoutError):
            await asyncio.wait_for(beacon.enough.wait(), within)
        await asyncio.to_thread(together.wait, 30)
        await finish(task)
        return beacon.after

    return main


def test_two_machines_quickly_find_each_other_over_ipv4_and_ipv6(lan) -> None:
    together = Barrier(2)
    results = [m.start(node(7001 + n, 10, wanted=2, together=together)) for n, m in enumerate(lan)]
    first, second = (result.result(20) for result in results)
    assert first[Address("10.77.0.2", 7002)] < 1.5
    assert second[Address("10.77.0.1", 7001)] < 1.5
    for found, port in ((first, 7002), (second, 7001)):
        link_local = [address for address in found if address.host.startswith("fe80:")]
        assert link_local, f"only {found} was found: no IPv6"
        assert all(address.host.endswith("%eth0") and address.port == port for address in link_local)


def test_a_node_that_starts_later_is_found_within_half_a_second(lan) -> None:
    together = Barrier(2)
    early = lan[0].start(node(7001, 15, wanted=1, together=together))
    time.sleep(2)  # lets the other node run for a while; does not wait for a result
    late = lan[1].start(node(7002, 10, wanted=1, together=together)).result(20)
    assert late[Address("10.77.0.1", 7001)] < 0.5
    assert Address("10.77.0.2", 7002) in early.result(20)


def test_a_node_with_a_different_token_is_not_discovered(lan) -> None:
    ours = lan[0].start(node(7001, 3))
    theirs = lan[1].start(node(7002, 3, network="theirs"))
    assert (ours.result(20), theirs.result(20)) == ({}, {})


def test_mdns_passes_the_discovery_conformance_check(lan) -> None:
    async def check() -> None:
        await check_discovery(lambda: MdnsDiscovery(overlap=0.5))

    lan[0].start(check).result(100)


def test_an_old_mdns_name_is_withdrawn_after_a_transition_period(lan) -> None:
    async def rotate() -> None:
        beacon = FakeDiscoveryHost("ours", 7001)
        task = asyncio.create_task(MdnsDiscovery(overlap=0.5).run(beacon))
        await asyncio.sleep(1)
        beacon.turn(5)
        await asyncio.sleep(2.5)
        for epoch, is_announced in ((1, False), (5, True)):
            late = FakeDiscoveryHost("ours", 7002, epoch=9, accept=(epoch,))
            looking = asyncio.create_task(MdnsDiscovery().run(late))
            await (late.until_found(beacon) if is_announced else asyncio.sleep(1.5))
            assert (7001 in late.ports) is is_announced
            await finish(looking)
        await finish(task)

    lan[0].start(rotate).result(60)


def test_an_interface_that_gets_its_address_later_is_used(machines) -> None:
    together, began = Barrier(2), time.monotonic()
    results = [m.start(node(7001 + n, 10, wanted=2, together=together, since=began)) for n, m in enumerate(machines)]
    time.sleep(1)
    for n, machine in enumerate(machines, 1):
        machine.ip("link", "set", "eth0", "up")
        machine.ip("addr", "add", f"10.77.0.{n}/24", "dev", "eth0")
    configured = time.monotonic() - began
    first, second = (result.result(20) for result in results)
    assert first[Address("10.77.0.2", 7002)] < configured + 3
    assert second[Address("10.77.0.1", 7001)] < configured + 3
    assert any(address.is_ipv6 for address in first), "IPv6 was not followed when its address became usable"


def test_a_changed_address_is_announced(lan) -> None:
    together = Barrier(2)
    looking = lan[0].start(node(7001, 15, wanted=3, together=together))
    moving = lan[1].start(node(7002, 15, wanted=1, together=together))
    time.sleep(2)
    lan[1].ip("addr", "del", "10.77.0.2/24", "dev", "eth0")
    lan[1].ip("addr", "add", "10.77.0.99/24", "dev", "eth0")
    assert Address("10.77.0.99", 7002) in looking.result(20)
    assert Address("10.77.0.1", 7001) in moving.result(20)


def test_a_non_lan_interface_is_used_only_if_configured(machines) -> None:
    for n, machine in enumerate(machines, 1):
        machine.ip("link", "set", "eth0", "name", "cni0")
        machine.ip("addr", "add", f"10.77.0.{n}/24", "dev", "cni0")
        machine.ip("link", "set", "cni0", "up")
    silent = [machine.start(node(7001 + n, 3)) for n, machine in enumerate(machines)]
    assert [result.result(20) for result in silent] == [{}, {}]
    together = Barrier(2)
    forced = [
        m.start(node(7001 + n, 10, wanted=1, interfaces=["cni0"], together=together)) for n, m in enumerate(machines)
    ]
    assert all(result.result(20) for result in forced)


def test_addresses_are_read_from_the_namespace_of_the_calling_thread(lan) -> None:
    async def read() -> dict[str, set[str]]:
        return {link.name: {str(address.own) for address in link.addresses} for link in netlink.interfaces()}

    assert "10.77.0.1/24" in lan[0].start(read).result(10)["eth0"]
    assert "127.0.0.1/8" in lan[0].start(read).result(10)["lo"]


def test_the_error_suggests_a_fix_if_port_5353_is_taken(lan) -> None:
    async def refused() -> str:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as greedy:
            greedy.bind(("::", 5353))
            with pytest.raises(NetworkError) as caught:
                await MdnsDiscovery().run(FakeDiscoveryHost("ours", 7001))
            return str(caught.value)

    message = lan[0].start(refused).result(20)
    for word in ("5353", "disallow-other-stacks", "p2p.peers"):
        assert word in message


def test_malformed_packets_do_not_stop_discovery(lan) -> None:
    noise, together = random.Random(7), Barrier(2)

    async def shout() -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as loud:
            loud.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("10.77.0.2"))
            for n in range(2000):
                body = noise.randbytes(noise.randrange(600))
                head = b"" if n % 2 else b"\0\0\x84\0\0\0\0\x04\0\0\0\0"  # every second packet has a response header
                loud.sendto(head + body, ("224.0.0.251", 5353))
                await asyncio.sleep(0.0005)
            await node(7002, 10, wanted=1, together=together)()

    listening = lan[0].start(node(7001, 20, wanted=1, together=together))
    lan[1].start(shout).result(30)
    assert Address("10.77.0.2", 7002) in listening.result(20)


def test_forged_mdns_services_cause_only_a_limited_number_of_queries(lan) -> None:
    async def flood() -> int:
        beacon = FakeDiscoveryHost("ours", 7001)
        responder = Responder(7001, suffix="me", host="host")
        responder.report(lambda: beacon.names().accept, beacon.found)
        await responder.start(lan_of(netlink.interfaces()))
        rendezvous = beacon.names().announce[0]
        for n in range(5000):
            name = f"{rendezvous}-{n}.{SERVICE_TYPE}"
            responder._changed(responder._engine, SERVICE_TYPE, name, ServiceStateChange.Added)
        resolving = len(responder._resolving)
        await responder.close()
        return resolving

    assert lan[0].start(flood).result(30) == 32


class Waiting(Timed):
    """A fake discovery host whose node is waiting for peers."""

    @property
    def is_waiting(self) -> bool:
        return True


@pytest.mark.parametrize("waiting", [0, 1])
def test_a_waiting_node_finds_its_peer_soon_after_a_partition_heals(lan, waiting: int) -> None:
    for machine in lan:
        machine.cut()
    together, began = Barrier(2), time.monotonic()
    kinds = [Waiting if number == waiting else Timed for number in range(2)]
    found = [
        m.start(node(7001 + n, 20, wanted=1, together=together, beacon=kinds[n], since=began))
        for n, m in enumerate(lan)
    ]
    apart = 4.5  # after the initial announcements, and 3 s before the next regular one
    time.sleep(apart)
    for machine in lan:
        machine.mend()
    mended = time.monotonic() - began
    for result in found:
        after = result.result(30).values()  # one time for each address of the other node
        assert apart < min(after) <= max(after) < mended + 2.5


def test_nodes_on_a_crowded_lan_take_turns_and_their_records_last_longer(lan, monkeypatch) -> None:
    monkeypatch.setattr(discovery, "ANNOUNCERS", 1)
    monkeypatch.setattr(discovery, "EARLY", (0.3,))
    monkeypatch.setattr(discovery, "STEADY", 0.2)

    async def crowd() -> None:
        hosts = [FakeDiscoveryHost("ours", port) for port in (7001, 7002, 7003)]
        tasks = [asyncio.create_task(MdnsDiscovery().run(host)) for host in hosts]
        await asyncio.wait([asyncio.wrap_future(heard)])
        await asyncio.gather(*map(finish, tasks))

    async def listen() -> None:
        """Return when each node has announced its port for three rounds' time."""
        ports = set()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
            listener.setblocking(False)
            listener.bind(("", 5353))
            group = socket.inet_aton("224.0.0.251") + socket.inet_aton("10.77.0.2")
            listener.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
            async with asyncio.timeout(60):
                while len(ports) < 3:
                    packet = DNSIncoming(await asyncio.get_running_loop().sock_recv(listener, 9000))
                    services = (each for each in packet.answers() if isinstance(each, DNSService))
                    ports.update(each.port for each in services if each.ttl == 3 * TTL)

    heard = lan[1].start(listen)
    lan[0].start(crowd).result(100)
    heard.result()
