"""Opening reliable UDP connections: address validation, resource limits, and the choice between TCP and UDP."""

import asyncio
import socket
import sys

import pytest
from kairos_transport_tls import dial_race
from kairos_transport_tls.reliable_udp import endpoint
from kairos_transport_tls.reliable_udp.address_validation import VALID_FOR, AddressValidator
from kairos_transport_tls.reliable_udp.wire import ID, Head, Segment, Type, decode_head

from kairos_core import Address
from kairos_testing.ports import free_port
from kairos_testing.transports import CHECK_TIMEOUT, RecordingHost, refused, running, token_for_test, within

NONCE = b"a nonce."


class Caller:
    """A client that sends raw reliable UDP datagrams to a node."""

    def __init__(self, member):
        self._to = (member.address.host, member.address.port)
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.socket.setblocking(False)

    def send(self, kind, name, body=b""):
        """Send a datagram; return its size."""
        return self.socket.sendto(Head(kind, name, by_opener=True).encode() + body, self._to)

    async def receive(self):
        data = await within(asyncio.get_running_loop().sock_recv(self.socket, 1500))
        return decode_head(data)[0], len(data)

    async def prove(self):
        """Request a connection ID from the node, and return it. It is valid only for this client's address."""
        self.send(Type.OPEN, NONCE + bytes(ID - len(NONCE)))
        return (await self.receive())[0].id


@pytest.fixture
def caller(member):
    """A raw reliable UDP client with its own socket."""
    made = Caller(member)
    yield made
    made.socket.close()


@pytest.fixture
def other(member):
    """A second raw reliable UDP client, with a different source address."""
    made = Caller(member)
    yield made
    made.socket.close()


def connections(node):
    return node.transport._endpoint._drivers


@pytest.mark.parametrize("kind", [Type.OPEN, Type.DATA, Type.ACK, Type.PING])
async def test_an_unvalidated_source_address_gets_no_reply_larger_than_its_request(member, caller, kind):
    asked = caller.send(kind, NONCE + bytes(ID - len(NONCE)))
    answer, size = await caller.receive()
    assert size <= asked
    assert answer.type is (Type.PROOF if kind is Type.OPEN else Type.END)
    assert not connections(member)
    assert not member.transport._admission._handshakes


async def test_a_datagram_that_ends_a_connection_gets_no_reply(member, caller):
    caller.send(Type.END, bytes(ID))
    caller.send(Type.PING, bytes(ID))
    assert (await caller.receive())[0].type is Type.END
    with pytest.raises(BlockingIOError):
        caller.socket.recv(1)


async def test_a_connection_id_is_valid_only_from_the_address_that_requested_it(member, caller, other):
    name = await caller.prove()
    other.send(Type.DATA, name, Segment(1, 0, b"x").encode())
    assert (await other.receive())[0].type is Type.END
    assert member.host.drops == {"no_such_pipe": 1}
    caller.send(Type.DATA, name, Segment(1, 0, b"x").encode())
    assert (await caller.receive())[0].type is Type.ACK


def test_a_connection_id_expires():
    proofs, source = AddressValidator(bytes(16)), Address("192.0.2.1", 9)
    name = proofs.prove(NONCE, source, 1000.0)
    assert proofs.is_proof(name, source, 1000.0 + VALID_FOR)
    assert not proofs.is_proof(name, source, 1000.0 + 2 * VALID_FOR)
    assert not AddressValidator(b"another's secret").is_proof(name, source, 1000.0)


async def test_a_late_datagram_does_not_reopen_a_closed_udp_connection(member, caller):
    name = await caller.prove()
    caller.send(Type.DATA, name, Segment(1, 0, b"GET / HTTP/1.1\r\n\r\n").encode())
    assert await member.host.saw_drop() == "not_tls"
    while (await caller.receive())[0].type is not Type.END:
        pass
    caller.send(Type.DATA, name, Segment(1, 0, b"GET / HTTP/1.1\r\n\r\n").encode())
    while (await caller.receive())[0].type is not Type.END:
        pass
    assert not connections(member)
    assert member.host.drops["not_tls"] == 1


async def test_the_number_of_udp_connections_is_limited(member, caller, monkeypatch):
    monkeypatch.setattr(endpoint, "MAX_CONNECTIONS", 0)
    caller.send(Type.DATA, await caller.prove(), Segment(1, 0, b"x").encode())
    assert await member.host.saw_drop() == "too_many_pipes"


async def test_invalid_reliable_udp_datagrams_are_counted_as_drops(member, caller):
    for datagram, drop in [(b"\x02", "truncated"), (b"\x02\x7f" + bytes(ID), "unknown_kind")]:
        caller.socket.sendto(datagram, (member.address.host, member.address.port))
        await member.host.saw_drop(drop)
    caller.socket.sendto(Head(Type.PROOF, bytes(ID), by_opener=False).encode(), caller._to)
    await member.host.saw_drop("replayed")


async def test_a_stream_over_udp_marks_the_peer_as_reachable_by_udp(member, make_tls, no_tcp):
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        near, far = await friend.open_stream(member)
        assert (near.takes_datagrams, far.takes_datagrams) == (True, True)
        assert (near.address, far.address) == (member.address, friend.address)
        await near.close()
        await far.close()
        async with asyncio.timeout(CHECK_TIMEOUT):
            while connections(member) or connections(friend):  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.01)


async def test_reliable_udp_is_not_used_when_tcp_works(member, make_tls, instantly):
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        with instantly():
            near, _ = await friend.open_stream(member)
        assert not near.takes_datagrams
        assert friend.transport._endpoint is member.transport._endpoint is None


async def test_a_peer_last_reached_over_udp_is_dialed_without_waiting_for_tcp(member, make_tls, monkeypatch):
    async def hang(targets, seconds):
        await asyncio.sleep(seconds)
        raise TimeoutError

    monkeypatch.setattr(dial_race, "connected", hang)
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        await friend.open_stream(member)
        monkeypatch.setattr(dial_race, "HEAD_START", CHECK_TIMEOUT)
        await friend.open_stream(member)


async def test_udp_is_used_when_a_middlebox_accepts_tcp_but_then_stalls(member, make_tls, monkeypatch):
    monkeypatch.setattr(dial_race, "HANDSHAKE_START", 0.1)
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        with socket.create_server(("127.0.0.1", 0)) as box:
            connected = dial_race.connected

            async def elsewhere(targets, seconds):
                return (await connected([box.getsockname()], seconds))[0], targets[0]

            monkeypatch.setattr(dial_race, "connected", elsewhere)
            near, _ = await friend.open_stream(member)
            assert near.takes_datagrams


async def test_dialing_a_stopped_node_fails_quickly_with_few_datagrams(member):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as deaf:
        deaf.bind(("127.0.0.1", free_port()))  # the port is not open for TCP either
        deaf.setblocking(False)
        began = asyncio.get_running_loop().time()
        error = await refused(member.transport.connect(Address("127.0.0.1", deaf.getsockname()[1])))
        assert "Connect call failed" in str(error)
        assert asyncio.get_running_loop().time() - began < 5
        assert [len(deaf.recv(1500)) for _ in range(endpoint.MIN_OPEN_REQUESTS)] == [
            2 + ID
        ] * endpoint.MIN_OPEN_REQUESTS
        with pytest.raises(BlockingIOError):
            deaf.recv(1)


async def test_each_cause_of_a_failed_udp_connection_has_its_own_error_message(make_tls, member, no_tcp):
    async with running(make_tls(), RecordingHost("x", token_for_test("theirs"))) as (outside,):
        assert "another network" in str(await refused(outside.transport.connect(member.address)))
        assert await member.host.saw_drop() == "abandoned"
    assert "this node itself" in str(await refused(member.transport.connect(member.address)))


def test_the_reliable_udp_modules_are_not_imported_at_startup():
    import subprocess

    source = "import sys, kairos_transport_tls; print(*(name for name in sys.modules if '.reliable_udp' in name))"
    assert subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=True).stdout == "\n"
