"""mDNS stays on the local link, also where that link has global addresses."""

import asyncio
import socket
import struct
from contextlib import suppress
from ipaddress import ip_address
from threading import Event

import pytest
from kairos_discovery_mdns import MdnsDiscovery
from zeroconf import DNSAddress, DNSIncoming

from kairos_testing.discoveries import FakeDiscoveryHost

pytestmark = pytest.mark.system

QUESTION = b"\x07_kairos\x04_udp\x05local\x00" + struct.pack("!HH", 12, 1)
PRIVATE = ("10.0.0.7/24", "fd00::7/64")


def configure(machine, *addresses, device="eth0"):
    machine.ip("link", "set", device, "addrgenmode", "none")
    machine.ip("link", "set", device, "up")
    for address in addresses:
        machine.ip("address", "add", address, "dev", device, *["nodad"] * (":" in address))
    if device == "eth0":
        for family in ("-4", "-6"):
            machine.ip(family, "route", "add", "default", "dev", device)


async def until(event):
    await asyncio.to_thread(event.wait, 100)


@pytest.fixture
def start_node():
    """Return a function that runs a node on a machine until the test ends."""
    done = Event()
    running = []

    def start(machine, host):
        async def main():
            task = asyncio.create_task(MdnsDiscovery().run(host))
            await until(done)
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

        running.append(machine.start(main))

    yield start
    done.set()
    for each in running:
        each.result(60)


def udp_at(host, port=0):
    udp = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind((host, port))
    return udp


def query(number, more=b""):
    return struct.pack("!6H", number, 0, 1, 0, 0, 0) + QUESTION + more


def addresses_in(packet):
    return {str(ip_address(each.address)) for each in DNSIncoming(packet).answers() if isinstance(each, DNSAddress)}


def ask_until_answered(udp, server):
    udp.settimeout(0.3)
    for number in range(1, 200):
        udp.sendto(query(number), (server, 5353))
        with suppress(TimeoutError):
            return udp.recv(9000)
    raise AssertionError(f"{server} does not answer")


@pytest.mark.parametrize(
    ("server", "neighbor", "strangers"),
    [
        ("192.88.99.1/28", "192.88.99.2/28", ["192.88.99.99", "172.16.0.9"]),
        ("3ffe:1::1/64", "3ffe:1::2/64", ["3ffe:9::9", "fd09::9"]),
    ],
)
def test_only_a_neighbor_is_answered_and_it_learns_no_address_of_another_link(
    machines, start_node, server, neighbor, strangers
):
    node, other = machines
    node.ip("link", "add", "eth1", "type", "veth", "peer", "name", "veth1")
    node.ip("link", "set", "veth1", "up")
    configure(node, *PRIVATE, device="eth1")
    configure(node, server)
    configure(other, neighbor, *strangers)
    host = FakeDiscoveryHost("ours", 7001)
    start_node(node, host)
    address = server.partition("/")[0]

    async def ask():
        with udp_at(neighbor.partition("/")[0]) as near:
            assert addresses_in(ask_until_answered(near, address)) == {address}
        for stranger in strangers:
            with udp_at(stranger) as far, udp_at(neighbor.partition("/")[0]) as near:
                far.sendto(query(1000), (address, 5353))
                far.sendto(query(1001, host.names().announce[0].encode()), (address, 5353))
                ask_until_answered(near, address)  # the node answers in order
                with pytest.raises(BlockingIOError):
                    far.recv(9000, socket.MSG_DONTWAIT)

    other.start(ask).result(100)


def test_announcements_name_only_the_addresses_of_their_link(machines, start_node):
    node, other = machines
    node.ip("link", "add", "eth1", "type", "veth", "peer", "name", "veth1")
    node.ip("link", "set", "veth1", "up")
    configure(node, *PRIVATE, device="eth1")
    configure(node, "192.88.99.1/32", "3ffe:1::1/64")
    configure(other, "192.88.99.2/32")

    async def listen():
        with udp_at("", 5353) as udp:
            group = socket.inet_aton("224.0.0.251") + socket.inet_aton("192.88.99.2")
            udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
            udp.settimeout(60)
            while not (named := addresses_in(udp.recv(9000))):
                continue
            return named

    heard = other.start(listen)
    start_node(node, FakeDiscoveryHost("ours", 7001))
    assert heard.result(100) == {"192.88.99.1", "3ffe:1::1"}


class Finder(FakeDiscoveryHost):
    def __init__(self, port, wanted):
        super().__init__("ours", port)
        self.wanted = wanted
        self.has_found = Event()

    def found(self, address):
        if address.host == self.wanted:
            self.has_found.set()


@pytest.mark.parametrize(
    "addresses",
    [
        ("3ffe:1::1/64", "3ffe:1::2/64"),
        ("3ffe:1::1/128", "3ffe:1::2/128"),  # as from DHCPv6
        ("192.88.99.1/24", "192.88.99.2/24"),
        ("192.88.99.1/32", "192.88.99.2/32"),
        ("10.1.0.1/24", "10.2.0.1/24"),
    ],
    ids="-".join,
)
def test_nodes_on_one_link_find_each_other_with_global_addresses_and_across_subnets(machines, start_node, addresses):
    hosts = [Finder(7001 + n, addresses[1 - n].partition("/")[0]) for n in range(2)]
    for machine, address in zip(machines, addresses, strict=True):
        configure(machine, address)
    for machine, host in zip(machines, hosts, strict=True):
        start_node(machine, host)
    assert [host.has_found.wait(45) for host in hosts] == [True, True]
