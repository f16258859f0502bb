"""Who may open a pipe to a node, what it costs the node, and which way a dial takes."""

import asyncio
import socket
import sys

import pytest
from kairos_transport_tls import dial_race
from kairos_transport_tls.reliable_udp import endpoint
from kairos_transport_tls.reliable_udp.address_validation import VALID_FOR, Proofs
from kairos_transport_tls.reliable_udp.wire import ID, Head, Segment, Type, decode_head

from kairos_core import Address
from kairos_testing.ports import free_port
from kairos_testing.transports import CHECK_TIMEOUT, RecordingHost, refused, running, token_for_test, within

NONCE = b"a nonce."


class Caller:
    """A peer that speaks to a node by hand."""

    def __init__(self, member):
        self._to = (member.address.host, member.address.port)
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.socket.setblocking(False)

    def say(self, kind, name, body=b""):
        """Send a datagram; return its size."""
        return self.socket.sendto(Head(kind, name, by_opener=True).encode() + body, self._to)

    async def hear(self):
        data = await within(asyncio.get_running_loop().sock_recv(self.socket, 1500))
        return decode_head(data)[0], len(data)

    async def prove(self):
        """Return an id that the node takes from this address."""
        self.say(Type.OPEN, NONCE + bytes(ID - len(NONCE)))
        return (await self.hear())[0].id


@pytest.fixture
def caller(member):
    """A peer by hand, with a socket of its own."""
    made = Caller(member)
    yield made
    made.socket.close()


@pytest.fixture
def other(member):
    """Another one, at another address."""
    made = Caller(member)
    yield made
    made.socket.close()


def carriers(node):
    return node.transport._exchange._carriers


@pytest.mark.parametrize("kind", [Type.OPEN, Type.DATA, Type.ACK, Type.PING])
async def test_no_answer_to_a_stranger_is_larger_than_its_question_and_nothing_is_kept(member, caller, kind):
    asked = caller.say(kind, NONCE + bytes(ID - len(NONCE)))
    answer, size = await caller.hear()
    assert size <= asked
    assert answer.type is (Type.PROOF if kind is Type.OPEN else Type.END)
    assert not carriers(member)
    assert not member.transport._admission._handshakes


async def test_an_end_is_not_answered(member, caller):
    caller.say(Type.END, bytes(ID))
    caller.say(Type.PING, bytes(ID))
    assert (await caller.hear())[0].type is Type.END
    with pytest.raises(BlockingIOError):
        caller.socket.recv(1)


async def test_an_id_is_worth_nothing_at_another_address(member, caller, other):
    name = await caller.prove()
    other.say(Type.DATA, name, Segment(1, 0, b"x").encode())
    assert (await other.hear())[0].type is Type.END
    assert member.host.drops == {"no_such_pipe": 1}
    caller.say(Type.DATA, name, Segment(1, 0, b"x").encode())
    assert (await caller.hear())[0].type is Type.ACK


def test_an_id_is_of_no_use_after_a_while():
    proofs, source = Proofs(bytes(16)), Address("192.0.2.1", 9)
    name = proofs.prove(NONCE, source, 1000.0)
    assert proofs.is_proof(name, source, 1000.0 + VALID_FOR)
    assert not proofs.is_proof(name, source, 1000.0 + 2 * VALID_FOR)
    assert not Proofs(b"another's secret").is_proof(name, source, 1000.0)


async def test_noise_over_a_pipe_is_no_tls_and_a_late_datagram_does_not_open_it_again(member, caller):
    name = await caller.prove()
    caller.say(Type.DATA, name, Segment(1, 0, b"GET / HTTP/1.1\r\n\r\n").encode())
    assert await member.host.saw_drop() == "not_tls"
    while (await caller.hear())[0].type is not Type.END:
        pass
    caller.say(Type.DATA, name, Segment(1, 0, b"GET / HTTP/1.1\r\n\r\n").encode())
    while (await caller.hear())[0].type is not Type.END:
        pass
    assert not carriers(member)
    assert member.host.drops["not_tls"] == 1


async def test_there_is_a_bounded_number_of_pipes(member, caller, monkeypatch):
    monkeypatch.setattr(endpoint, "MAX_PIPES", 0)
    caller.say(Type.DATA, await caller.prove(), Segment(1, 0, b"x").encode())
    assert await member.host.saw_drop() == "too_many_pipes"


async def test_datagrams_that_are_none_are_counted(member, caller):
    for datagram, drop in [(b"\x02", "truncated"), (b"\x02\x7f" + bytes(ID), "unknown_kind")]:
        caller.socket.sendto(datagram, (member.address.host, member.address.port))
        await member.host.saw_drop(drop)
    caller.socket.sendto(Head(Type.PROOF, bytes(ID), by_opener=False).encode(), caller._to)
    await member.host.saw_drop("replayed")


async def test_streams_over_datagrams_say_that_their_address_takes_datagrams(member, make_tls, no_tcp):
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        near, far = await friend.open_stream(member)
        assert (near.takes_datagrams, far.takes_datagrams) == (True, True)
        assert (near.address, far.address) == (member.address, friend.address)
        await near.close()
        await far.close()
        async with asyncio.timeout(CHECK_TIMEOUT):
            while carriers(member) or carriers(friend):  # noqa: ASYNC110 - nobody is told
                await asyncio.sleep(0.01)


async def test_where_tcp_works_no_pipe_is_opened(member, make_tls, instantly):
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        with instantly():
            near, _ = await friend.open_stream(member)
        assert not near.takes_datagrams
        assert friend.transport._exchange is member.transport._exchange is None


async def test_the_next_dial_to_who_was_reached_by_datagrams_does_not_wait_for_tcp(member, make_tls, monkeypatch):
    async def hang(targets, seconds):
        await asyncio.sleep(seconds)
        raise TimeoutError

    monkeypatch.setattr(dial_race, "connected", hang)
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        await friend.open_stream(member)
        monkeypatch.setattr(dial_race, "HEAD_START", CHECK_TIMEOUT)
        await friend.open_stream(member)


async def test_a_box_that_connects_in_the_peers_place_does_not_keep_us_from_it(member, make_tls, monkeypatch):
    monkeypatch.setattr(dial_race, "HANDSHAKE_START", 0.1)
    async with running(make_tls(), RecordingHost("friend")) as (friend,):
        with socket.create_server(("127.0.0.1", 0)) as box:
            connected = dial_race.connected

            async def elsewhere(targets, seconds):
                return (await connected([box.getsockname()], seconds))[0], targets[0]

            monkeypatch.setattr(dial_race, "connected", elsewhere)
            near, _ = await friend.open_stream(member)
            assert near.takes_datagrams


async def test_who_is_not_there_costs_little_time_and_few_datagrams(member):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as deaf:
        deaf.bind(("127.0.0.1", free_port()))  # nobody has it for TCP either
        deaf.setblocking(False)
        began = asyncio.get_running_loop().time()
        error = await refused(member.transport.connect(Address("127.0.0.1", deaf.getsockname()[1])))
        assert "Connect call failed" in str(error)
        assert asyncio.get_running_loop().time() - began < 5
        assert [len(deaf.recv(1500)) for _ in range(endpoint.ENOUGH)] == [2 + ID] * endpoint.ENOUGH
        with pytest.raises(BlockingIOError):
            deaf.recv(1)


async def test_strangers_are_told_apart_over_datagrams_too(make_tls, member, no_tcp):
    async with running(make_tls(), RecordingHost("x", token_for_test("theirs"))) as (outside,):
        assert "another network" in str(await refused(outside.transport.connect(member.address)))
        assert await member.host.saw_drop() == "abandoned"
    assert "this node itself" in str(await refused(member.transport.connect(member.address)))


def test_the_modules_of_pipes_are_loaded_with_the_first_one():
    import subprocess

    source = "import sys, kairos_transport_tls; print(*(name for name in sys.modules if '_tls.pipes' in name))"
    assert subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=True).stdout == "\n"
