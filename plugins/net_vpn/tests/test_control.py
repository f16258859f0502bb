"""The data plane's control sockets: the agent, the next agent, and other clients of the handover socket."""

from __future__ import annotations

import asyncio
import os
import select
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from kairos_net_vpn.dataplane import control, messages
from kairos_net_vpn.dataplane.control import MAX_CLAIM, ControlChannel, Handover, LineBuffer
from kairos_net_vpn.dataplane.messages import Ask, Configure, DataPlaneReady, ForgetPeer, HandoverClaim, Leave, Message
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.supervision import handover

KEY, PSK = b"a private key, 32 bytes as it is", b"a shared secret, 32 bytes as it i"[:32]
CONFIGURE = Configure(KEY, PSK, "10.1.0.7", "10.1.0.0/24", 1420)
LINGER = 60.0


class Plane:
    """The control side of a data plane, driven by hand."""

    def __init__(self, directory: Path) -> None:
        self.path = str(directory / "handover_socket")
        self.handover_socket = socket.socket(socket.AF_UNIX)
        self.handover_socket.bind(self.path)
        self.handover_socket.listen(8)
        self.agent, theirs = socket.socketpair()
        self.agent.settimeout(5)
        self.control = ControlChannel(theirs, self.handover_socket)
        self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.handover = Handover(self.udp.fileno(), self.udp.fileno(), CONFIGURE.digest(), "program")
        self.claimants: list[socket.socket] = []
        self.now = 100.0

    def configure(self) -> None:
        self.agent.sendall(messages.encode(CONFIGURE))
        assert self.control.configuration() == CONFIGURE
        self.control.accept_claims(self.handover, LINGER)

    def turn(self) -> list[Message]:
        """Handle events until none is left."""
        received: list[Message] = []
        while events := self.control.poller.poll(0):
            for source, event in events:
                received += self.control.serve(source, event, self.now)
        return received

    def connect(self, sent: bytes = b"") -> socket.socket:
        claimant = socket.socket(socket.AF_UNIX)
        claimant.settimeout(5)
        claimant.connect(self.path)
        self.claimants.append(claimant)
        if sent:
            claimant.sendall(sent)
        self.turn()
        return claimant

    def close(self) -> None:
        for each in (self.agent, self.udp, *self.claimants):
            each.close()
        self.control.close()


@pytest.fixture
def plane() -> Iterator[Plane]:
    with tempfile.TemporaryDirectory() as directory:
        plane = Plane(Path(directory))
        plane.configure()
        yield plane
        plane.close()


def is_closed(claimant: socket.socket) -> bool:
    try:
        return claimant.recv(1) == b""
    except ConnectionResetError:
        return True


def take(claimant: socket.socket) -> tuple[Message, int]:
    """Return the answer to a claim and how many descriptors came with it."""
    answer, descriptors, _, _ = socket.recv_fds(claimant, 4096, 8)
    for descriptor in descriptors:
        socket.close(descriptor)
    return messages.decode(answer), len(descriptors)


CLAIM = messages.encode(HandoverClaim(CONFIGURE.digest()))
OTHER = messages.encode(HandoverClaim(Configure(KEY, PSK, "10.1.0.8", "10.1.0.0/24", 1420).digest()))
NEWER = CLAIM.replace(b'"v":1', b'"v":2')
LEAVE = messages.encode(Leave())


def test_the_data_plane_keeps_running_for_a_while_after_its_agent_crashes(plane: Plane) -> None:
    assert plane.control.ends_at == NEVER
    plane.agent.close()
    plane.turn()
    assert not plane.control.is_over
    assert plane.control.ends_at == plane.now + LINGER


def test_a_leave_message_stops_the_data_plane(plane: Plane) -> None:
    plane.agent.sendall(LEAVE)
    plane.turn()
    assert plane.control.is_over


def test_without_a_handover_socket_the_data_plane_exits_with_its_agent(plane: Plane) -> None:
    plane.control._handover_socket = None
    plane.agent.close()
    plane.turn()
    assert plane.control.is_over
    plane.handover_socket.close()


def test_a_restarted_agent_takes_over_the_running_data_plane(plane: Plane) -> None:
    plane.agent.close()
    plane.turn()
    following = plane.connect(CLAIM)
    assert take(following) == (DataPlaneReady("program"), 4)
    assert plane.control.ends_at == NEVER
    following.sendall(messages.encode(Ask()))
    assert plane.turn() == [Ask()]
    plane.control.reply(DataPlaneReady("answer"))
    assert messages.decode(following.recv(100)) == DataPlaneReady("answer")
    following.close()
    plane.now += 1000
    plane.turn()
    assert plane.control.ends_at == plane.now + LINGER
    assert take(plane.connect(CLAIM))[1] == 4


@pytest.mark.parametrize("sent", [OTHER, NEWER, LEAVE], ids=["other configuration", "other version", "leave"])
def test_the_data_plane_exits_if_a_new_agents_configuration_or_version_differs(plane: Plane, sent: bytes) -> None:
    plane.agent.close()
    plane.turn()
    plane.connect(sent)
    assert plane.control.is_over


@pytest.mark.parametrize("sent", [CLAIM, OTHER, NEWER, LEAVE], ids=["same", "other", "version", "leave"])
def test_the_data_plane_refuses_a_takeover_while_its_agent_is_connected(plane: Plane, sent: bytes) -> None:
    claimant = plane.connect(sent)
    assert is_closed(claimant)
    assert not plane.control.is_over
    plane.agent.sendall(messages.encode(Ask()))
    assert plane.turn() == [Ask()]


def test_a_new_client_replaces_a_silent_client_on_the_handover_socket(plane: Plane) -> None:
    plane.agent.close()
    plane.turn()
    silent = plane.connect()
    assert take(plane.connect(CLAIM))[1] == 4
    assert is_closed(silent)


def test_the_handover_socket_disconnects_a_client_running_as_another_user(
    plane: Plane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control, "_user_of", lambda claimant: 65534)
    plane.agent.close()
    plane.turn()
    assert is_closed(plane.connect())


def test_the_data_plane_keeps_handling_agent_messages_after_an_invalid_one(plane: Plane) -> None:
    plane.agent.sendall(b"nonsense\n\xff\n{}\n" + messages.encode(Ask()))
    assert plane.turn() == [Ask()]
    assert plane.control.drops == {VpnDrop.BAD_MESSAGE: 3}


def test_the_data_plane_disconnects_an_agent_that_sends_an_overlong_line(
    plane: Plane, monkeypatch: pytest.MonkeyPatch
) -> None:
    plane.control._lines = LineBuffer(1000)
    plane.agent.sendall(b"x" * 2000)
    plane.turn()
    assert is_closed(plane.agent)
    assert plane.control.drops == {VpnDrop.BAD_MESSAGE: 1}
    assert plane.control.ends_at == plane.now + LINGER


def test_an_agent_that_does_not_read_does_not_block_the_data_plane(plane: Plane) -> None:
    for _ in range(200):
        plane.control.reply(DataPlaneReady("x" * 10_000))
    plane.agent.sendall(messages.encode(Ask()))
    (source, event), *_ = plane.control.poller.poll(0)
    assert event & select.POLLIN
    assert plane.control.serve(source, event, plane.now) == [Ask()]


def test_an_agent_that_never_reads_its_replies_is_disconnected(plane: Plane) -> None:
    while plane.control.ends_at == NEVER:
        plane.control.reply(DataPlaneReady("x" * 100_000))
        assert len(plane.control._unsent) <= messages.MAX_LINE
        plane.turn()
    assert plane.control.drops == {VpnDrop.BAD_MESSAGE: 1}
    plane.control.reply(DataPlaneReady("to nobody"))
    assert plane.control._unsent == b""


def test_control_messages_received_together_with_the_configuration_are_not_lost() -> None:
    with tempfile.TemporaryDirectory() as directory:
        plane = Plane(Path(directory))
        try:
            forget = ForgetPeer(bytes(32))
            plane.agent.sendall(messages.encode(CONFIGURE) + messages.encode(forget))
            assert plane.control.configuration() == CONFIGURE
            assert plane.control.early_messages == [forget]
        finally:
            plane.close()


# -- any bytes, in any order

LINES = st.sampled_from(
    [
        CLAIM,
        OTHER,
        NEWER,
        LEAVE,
        messages.encode(Ask()),
        messages.encode(CONFIGURE),
        b"\n",
        b"{}\n",
        b"[" * 3000 + b"\n",
    ]
)
BYTES = st.one_of(LINES, st.binary(max_size=200), st.binary(max_size=50).map(lambda sent: sent + b"\n"))
STEPS = st.lists(st.tuples(st.sampled_from(["agent", "connect", "claimant", "hang up", "crash"]), BYTES), max_size=30)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None, max_examples=200)
@given(steps=STEPS)
def test_arbitrary_control_input_causes_no_crash_and_no_unbounded_buffer(steps: list[tuple[str, bytes]]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        plane = Plane(Path(directory))
        try:
            plane.configure()
            for who, sent in steps:
                speak(plane, who, sent)
                assert len(plane.control._lines._rest) <= messages.MAX_LINE
                assert len(plane.control._claimant_lines._rest) <= MAX_CLAIM
            agent, ends = plane.control._agent, plane.control.ends_at
            assert agent is not None or ends < NEVER  # without an agent, an exit time is always set
        finally:
            plane.close()


def speak(plane: Plane, who: str, sent: bytes) -> None:
    claimants = [each for each in plane.claimants if each.fileno() >= 0]
    speakers: dict[str, Any] = {"agent": plane.agent, "claimant": claimants[-1] if claimants else None}
    try:
        if who == "connect":
            plane.connect(sent)
        elif who == "hang up" and claimants:
            claimants[-1].close()
        elif who == "crash":
            plane.agent.close()
        elif speakers.get(who) is not None and speakers[who].fileno() >= 0:
            speakers[who].sendall(sent)
    except BrokenPipeError, ConnectionResetError:
        pass
    for message in plane.turn():
        assert isinstance(message, Message.__value__)


@given(st.lists(st.binary(max_size=30), max_size=20))
def test_control_lines_are_reassembled_wherever_the_byte_stream_is_split(parts: list[bytes]) -> None:
    lines = LineBuffer(1000)
    received = [line for part in parts for line in lines.feed(part)]
    assert b"\n".join([*received, lines._rest]) == b"".join(parts)


@given(st.data())
def test_the_error_for_a_corrupted_message_does_not_reveal_a_key(data: Any) -> None:
    line = bytearray(messages.encode(CONFIGURE))
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(line) - 1))
        line[at] = data.draw(st.integers(0, 255))
    try:
        messages.decode(bytes(line))
    except ValueError as error:
        shown = repr(error) + str(error.__cause__)
        assert "YSBwcml2" not in shown
        assert "private key" not in shown


def test_different_data_plane_configurations_have_different_digests() -> None:
    same = Configure(KEY, PSK, "10.1.0.7", "10.1.0.0/24", 1420)
    others = [
        Configure(PSK, PSK, "10.1.0.7", "10.1.0.0/24", 1420),
        Configure(KEY, KEY, "10.1.0.7", "10.1.0.0/24", 1420),
        Configure(KEY, PSK, "10.1.0.7", "10.1.0.0/24", 1420, port=7),
        Configure(KEY, PSK, "10.1.0.7", "10.1.0.0/24", 1420, interface="kairos1"),
    ]
    assert same.digest() == CONFIGURE.digest()
    assert len({each.digest() for each in (same, *others)}) == 5
    assert KEY not in CLAIM
    assert PSK not in CLAIM


async def test_child_processes_do_not_inherit_descriptors_received_from_the_data_plane(plane: Plane) -> None:
    directory = Path(plane.path).parent
    (directory / f"vpn-{CONFIGURE.interface}.sock").symlink_to(plane.path)
    plane.agent.close()
    plane.turn()
    claim = asyncio.create_task(handover.claim(directory, CONFIGURE))
    while not claim.done():
        plane.turn()
        await asyncio.wait([claim], timeout=0.01)
    running = claim.result()
    assert running is not None
    with running.control, running.udp, running.handover_socket, open(running.tun), open(running.process):
        descriptors = (running.tun, running.process, running.udp.fileno(), running.handover_socket.fileno())
        assert not any(map(os.get_inheritable, descriptors))
