"""Tests of the DHT node that answers on the relay's UDP port."""

import asyncio
import socket

import pytest
from kairos_discovery_relay.server.dht_port import load_dht_node
from kairos_discovery_relay.server.limits import Limits
from kairos_discovery_relay.server.listening import Listen, relaying

from kairos_core import Address, ProtocolError
from kairos_testing.ports import free_port

PING = b"d1:ad2:id20:" + bytes(20) + b"e1:q4:ping1:t2:xy1:y1:qe"


@pytest.mark.parametrize("host", ["", "0.0.0.0", "127.0.0.9"])
async def test_the_relays_dht_replies_report_the_clients_address(host):
    async with relaying(Listen(0, (Address(host, free_port()),), dht=load_dht_node()), Limits()) as relay:
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
            client.bind(("127.0.0.1", 0))
            for datagram in (b"", b"d" * 3000, b"d1:eli201ee1:t2:xy1:y1:ee", PING):
                client.sendto(datagram, ("127.0.0.9", relay.ports[0]))
            reply, source = await asyncio.wait_for(relay.loop.sock_recvfrom(client, 2048), 60)
            assert source == ("127.0.0.9", relay.ports[0])
            assert b"2:ip6:\x7f\0\0\1" + client.getsockname()[1].to_bytes(2) in reply
        assert (relay.dht_replies, relay.drops) == (1, {"dht_malformed": 2, "dht_unasked": 1})


async def test_the_relay_warns_and_keeps_running_if_its_udp_port_is_in_use(caplog):
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.9", free_port()))
        address = Address(*taken.getsockname())
        async with relaying(Listen(0, (address,), dht=load_dht_node()), Limits()):
            reader, writer = await asyncio.open_connection(address.host, address.port)
            assert await reader.readexactly(8) == b"kairoom1"
            writer.transport.abort()
    assert f"no DHT on UDP port {address.port}: Address already in use" in caplog.text


def test_dht_replies_are_rate_limited_per_host():
    node, greedy = load_dht_node(), Address("203.0.113.1", 1)
    for _ in range(200):
        node.answer(PING, greedy, 0.0)
    with pytest.raises(ProtocolError, match="dht_flooded"):
        node.answer(PING, greedy, 0.0)
    assert node.answer(PING, Address("203.0.113.2", 1), 0.0)
