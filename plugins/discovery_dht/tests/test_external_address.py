import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from kairos_discovery_dht.external_address import query_external_address
from kairos_discovery_dht.krpc import Query, decode_message, encode_reply

from kairos_core import Address

SEEN = Address("203.0.113.5", 40012)


@contextmanager
def node(host: str, seen: Address) -> Iterator[Address]:
    """Run a DHT node on loopback that reports `seen` as the client's address."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind((host, 0))
        udp.setblocking(False)

        def answer() -> None:
            data, source = udp.recvfrom(2048)
            query = decode_message(data)
            assert isinstance(query, Query)
            udp.sendto(encode_reply(query.transaction, bytes(20), seen, {}), source)

        asyncio.get_running_loop().add_reader(udp, answer)
        try:
            yield Address(host, udp.getsockname()[1])
        finally:
            asyncio.get_running_loop().remove_reader(udp)


@pytest.mark.parametrize(
    ("ports", "found"), [((40012, 40012), SEEN), ((40012, 40013), None), ((40012,), None), ((), None)]
)
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
async def test_the_external_address_is_returned_only_if_two_nodes_agree(ports, found, family):
    with socket.socket(family, socket.SOCK_DGRAM) as udp, ExitStack() as stack:
        if family == socket.AF_INET6:
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        udp.bind(("", 0))
        nodes = [
            stack.enter_context(node(f"127.0.0.{at}", Address(SEEN.host, port))) for at, port in enumerate(ports, 1)
        ]
        assert await query_external_address(udp, nodes) == found
        assert udp.getblocking()


async def test_one_reply_reveals_the_external_address_if_no_confirmation_is_required():
    with socket.socket(type=socket.SOCK_DGRAM) as udp, node("127.0.0.1", SEEN) as only:
        udp.bind(("127.0.0.1", 0))
        assert await query_external_address(udp, [only], agreeing=1) == SEEN


async def test_two_nodes_on_one_host_do_not_confirm_each_other():
    with socket.socket(type=socket.SOCK_DGRAM) as udp, node("127.0.0.1", SEEN) as one, node("127.0.0.1", SEEN) as other:
        udp.bind(("127.0.0.1", 0))
        assert await query_external_address(udp, [one, other]) is None


async def test_the_socket_keeps_its_datagrams_and_its_port_during_a_query():
    with ExitStack() as stack:
        udp, silent, peer, rival = (stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(4))
        udp.bind(("127.0.0.1", 0))
        udp.settimeout(5)
        silent.bind(("127.0.0.1", 0))
        silent.setblocking(False)
        query = asyncio.create_task(query_external_address(udp, [Address(*silent.getsockname())]))
        _, source = await asyncio.get_running_loop().sock_recvfrom(silent, 2048)
        assert source == udp.getsockname()
        peer.sendto(b"data", source)
        assert await query is None
        assert udp.recv(2048) == b"data"
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        with pytest.raises(OSError, match="in use"):
            rival.bind(source)
