"""On rented servers without a firewall, the table "What the internet gets" in security.md is true.

The sockets are read from the kernel, so a new one fails this test until the table has it.
"""

import asyncio
import re
import select
import socket
import struct
from contextlib import ExitStack
from ipaddress import ip_address

import pytest
from kairos_discovery_dht.address_record import AddressList, Record
from kairos_discovery_dht.bencode import encode
from kairos_discovery_dht.krpc import decode_message, encode_query

from kairos_core import Address
from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.lab.hosting import Hosting

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]

QUIET = 2.0
"""Seconds without a datagram after which no more answers are expected."""

ME = bytes(20)


def address_list():
    page = AddressList(b"s" * 32)
    page.add(Record(b"sixsix", 1, Address("192.88.99.200", 1)))
    page.write(bytes(12), 0)
    return page


PAGE = address_list()


def dns_query(name, kind):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, kind, 1)


def shortest_dht_query(method, **arguments):
    given = {name.encode(): value for name, value in arguments.items()}
    return encode({b"a": {b"id": ME, **given}, b"q": method, b"t": b"", b"y": b"q"})


DATAGRAMS = [
    b"",
    dns_query("_kairos._udp.local", 12),
    dns_query("_services._dns-sd._udp.local", 12),
    dns_query("server.kairos", 1),
    *(shortest_dht_query(method, target=PAGE.target) for method in (b"find_node", b"get")),
    *(shortest_dht_query(method) for method in (b"ping", b"put", b"")),
    shortest_dht_query(b"get_peers", info_hash=PAGE.target),
    b"\1" + bytes(399),  # gossip
    *(bytes([2, 0x80 | kind]) + b"i" * 8 + bytes(8) for kind in range(6)),  # reliable UDP
    *(struct.pack("<I", kind).ljust(size, b"w") for kind, size in ((1, 148), (2, 92), (3, 64), (4, 32))),  # WireGuard
]


def udp_for(host):
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)


def store_item(host, port):
    """Anyone may store an item in a private DHT, and so choose the size of a reply."""
    with udp_for(host) as udp:
        udp.settimeout(30)
        udp.sendto(encode_query(b"t", ME, b"get_peers", {b"info_hash": ME}), (host, port))
        token = decode_message(udp.recv(2000)).token
        udp.sendto(encode_query(b"t", ME, b"put", {**PAGE.item, b"token": token}), (host, port))
        assert decode_message(udp.recv(2000)).id


def exchange(targets):
    """Send each datagram to each target, from a socket of its own. Return (target, datagram, all answers)."""
    with ExitStack() as stack:
        asked = {stack.enter_context(udp_for(to[0])): (to, each, bytearray()) for to in targets for each in DATAGRAMS}
        waiting = select.poll()
        by_descriptor = {udp.fileno(): udp for udp in asked}
        for udp, (target, datagram, _) in asked.items():
            waiting.register(udp, select.POLLIN)
            udp.sendto(datagram, target)
        while events := waiting.poll(QUIET * 1000):
            for descriptor, _ in events:
                udp = by_descriptor[descriptor]
                asked[udp][2].extend(udp.recv(9000))
        return [each for each in asked.values() if each[2]]


def accepts(host, port):
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as tcp:
        tcp.settimeout(5)  # the firewall drops packets for Kubernetes' ports
        return tcp.connect_ex((host, port)) == 0


async def ports_of(machine, protocol):
    """Return the ports of all listening sockets, whatever their addresses."""
    listed = (await machine.run("ss", "-Hln", f"--{protocol}")).stdout
    return {int(re.search(r":(\d+) ", line)[1]) for line in listed.splitlines()}


async def until_listening(machine, *ports):
    async def check():
        if missing := set(ports) - await ports_of(machine, "tcp") - await ports_of(machine, "udp"):
            raise LabError(f"{machine.name} does not listen on {missing}")

    await eventually(check, 200)


async def open_ports(stranger, machine, private):
    """Return the TCP and the UDP ports that answer, after checking the answers. Both IP versions must agree."""
    tcp, udp = await ports_of(machine, "tcp"), await ports_of(machine, "udp") | {53}  # 53 is redirected
    hosts = (machine.ipv4, machine.ipv6)
    accepting = await stranger.call(lambda: [{port for port in tcp if accepts(host, port)} for host in hosts])
    answers = await stranger.call(lambda: exchange([(host, port) for host in hosts for port in udp]))
    for target, datagram, answer in answers:
        assert len(answer) <= len(datagram), (target, datagram, answer)
        assert not [each for each in private if ip_address(each).packed in answer or each.encode() in answer]
    answering = [{port for (to, port), _, _ in answers if to == host} for host in hosts]
    assert accepting[0] == accepting[1]
    assert answering[0] == answering[1]
    return accepting[0], answering[0]


async def test_a_non_member_gets_no_private_address_and_no_more_bytes_than_it_sends(lab):
    install_engine(lab)
    hosting = await Hosting.start(lab)
    server, relay, laptop, stranger = [
        await hosting.add_server(each) for each in ("server", "relay", "laptop", "other")
    ]
    private = [await hosting.add_private_device(each) for each in (server, relay, laptop)]
    await relay.start("kairos", "relay")
    config = Network.new(1).cloud_config(
        bootstrap=[f"{relay.ipv4}:443", f"{private[1]}:443"],
        relays=[f"{relay.ipv4}:443"],
        dns=True,
        metrics={"enable": True},
        vpn={"port": 7376, "firewall": True},
    )
    agent = Agent(server)
    agent.configure(config)
    await agent.start()
    Agent(laptop).configure(config)
    await laptop.start("kairos", "bridge", "--config", CONFIG)
    [status] = await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 200, "the node is ready")
    private.append(status["me"]["address"])
    await asyncio.gather(
        until_listening(server, 5353, 7353, 7373, 7375, 7376),
        until_listening(relay, 443),
        until_listening(laptop, 5353, 7373),
    )
    for machine in (server, relay, laptop):
        for address in (machine.ipv4, machine.ipv6):
            await stranger.run("ping", "-c1", "-w20", address)
    await stranger.call(lambda: store_item(server.ipv4, 7373))
    await stranger.call(lambda: store_item(relay.ipv4, 443))

    assert await open_ports(stranger, server, private) == ({7373}, {7373})
    assert await open_ports(stranger, relay, private) == ({443}, {443})
    assert await open_ports(stranger, laptop, private) == ({7373}, {7373})
