"""The data plane's control sockets, which carry the agent's messages and let a restarted agent take over.

    agent             data plane
    Configure     ->                  over the socket pair that it was started with
                  <-  DataPlaneReady
    SetPeer, ForgetPeer, Ask  ->      in any order; each Ask gets one Stats
    AddPath       ->                  with the descriptor of a socket
    Leave         ->                  the data plane exits immediately
    Linger        ->                  sets how long the data plane keeps running without an agent
    (end of file)                     the agent has exited: the data plane keeps running
    HandoverClaim ->                  from the next agent, over the handover socket: a named one, for the same user only
                  <-  DataPlaneReady  with descriptors of the TUN device, the UDP and handover sockets, this process

An agent with another configuration or version needs a new data plane. So the running one frees the device and exits.
Invalid messages are counted and ignored.
"""

from __future__ import annotations

import fcntl
import hmac
import os
import select
import socket
import struct
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.dataplane.confinement import open_own_pidfd
from kairos_net_vpn.dataplane.messages import (
    Configure,
    DataPlaneReady,
    HandoverClaim,
    Leave,
    Linger,
    Message,
    OtherVersion,
)
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.timers import NEVER

MAX_CLAIM = 1024
"""Bytes that a client of the handover socket may send without a complete line. A claim has about 100."""
_TUNSETPERSIST = 0x400454CB  # linux/if_tun.h
_CREDENTIALS = struct.Struct("3i")  # struct ucred of unix(7): process, user, group


class LineBuffer:
    """Splits a byte stream into lines. Buffers at most `limit` bytes of an unfinished line."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._rest = b""

    def feed(self, received: bytes) -> list[bytes]:
        """Add received bytes and return the complete lines. Raises ValueError if a line is longer than `limit`."""
        *lines, self._rest = (self._rest + received).split(b"\n")
        if len(self._rest) > self._limit or any(len(line) > self._limit for line in lines):
            raise ValueError(f"a control message is longer than {self._limit} bytes")
        return lines


@dataclass(frozen=True, slots=True)
class Handover:
    """The descriptors of the TUN device and the UDP socket, which the data plane passes to a restarted agent.

    `digest` is that of the configuration, `code` that of the source code.
    """

    tun: int
    udp: int
    digest: bytes
    code: str


class ControlChannel:
    """The sockets through which an agent controls the data plane, or takes it over after an agent restart.

    Only the method `configuration` blocks.
    """

    def __init__(self, connection: socket.socket, handover_socket: socket.socket | None) -> None:
        self.is_over = False
        """Whether the data plane must exit now."""
        self.ends_at = NEVER
        """When the data plane exits unless a new agent takes it over, in monotonic seconds."""
        self.early_messages: list[Message] = []
        """Messages that arrived together with the configuration."""
        self.passed_socket: socket.socket | None = None
        """The socket that arrived with the last AddPath. Its user sets this to None."""
        self.poller = select.poll()
        """The poll object of the main loop. Not epoll: on some paths the kernel would trigger 44 wake-ups for each
        super-packet that the process sends."""
        self.drops: Counter[VpnDrop] = Counter()
        self._agent: socket.socket | None = connection
        self._handover_socket = handover_socket
        self._claimant: socket.socket | None = None  # a client of the handover socket that has sent no claim yet
        self._lines = LineBuffer(messages.MAX_LINE)
        self._claimant_lines = LineBuffer(MAX_CLAIM)
        self._unsent = b""
        self._handover: Handover | None = None
        self._linger = 0.0
        self._register(connection)

    def configuration(self) -> Configure | None:
        """Wait for the agent's Configure message and return it.

        Returns None if the agent exits. Raises ValueError if another message arrives first.
        """
        lines: list[bytes] = []
        while not lines:
            self.poller.poll()
            assert self._agent is not None
            received = _receive(self._agent)
            if received == b"":
                return None
            lines = self._lines.feed(received or b"")
        configure = messages.decode(lines[0])
        if not isinstance(configure, Configure):
            raise ValueError("the first message to the VPN's data plane was not a Configure message")
        self.early_messages = [message for line in lines[1:] if (message := self._read(line)) is not None]
        return configure

    def accept_claims(self, handover: Handover, linger: float) -> None:
        """Allow a new agent to take over this data plane.

        After the old agent exits, the data plane waits `linger` seconds for a new agent.
        """
        self._handover = handover
        self._linger = linger
        if self._handover_socket is not None:
            self._register(self._handover_socket)

    def serve(self, source: int, event: int, now: float) -> list[Message]:
        """Handle an event on a control socket. Return the agent's messages that the main loop must handle."""
        if self._agent is not None and source == self._agent.fileno():
            return self._serve_agent(event, now)
        if self._handover_socket is not None and source == self._handover_socket.fileno():
            self._accept_claimant()
        elif self._claimant is not None and source == self._claimant.fileno():
            self._receive_claim()
        return []

    def reply(self, message: Message) -> None:
        """Send a message to the agent without blocking. Unsent bytes are queued until the socket is writable.

        An agent that reads nothing is disconnected at MAX_LINE unsent bytes.
        """
        self._unsent += messages.encode(message)
        self._send_more()
        if self._agent is not None and len(self._unsent) > messages.MAX_LINE:
            self.drops[VpnDrop.BAD_MESSAGE] += 1
            self._unsent = b""
            self._agent.shutdown(socket.SHUT_RDWR)  # the next read returns EOF

    def close(self) -> None:
        """Close all sockets. Close the TUN device first, because the agent then assumes that the device is free."""
        for each in (self._claimant, self._handover_socket, self._agent):
            if each is not None:
                each.close()

    # -- the agent

    def _serve_agent(self, event: int, now: float) -> list[Message]:
        if event & select.POLLOUT:
            self._send_more()
        if not event & ~select.POLLOUT or self._agent is None:
            return []
        received = self._receive_with_socket(self._agent)
        if received is None:
            return []
        try:
            lines = self._lines.feed(received)
        except ValueError:
            self.drops[VpnDrop.BAD_MESSAGE] += 1
            lines = []
            received = b""
        if not received:
            self._handle_agent_end(now)
        return [message for line in lines if (message := self._read(line)) is not None]

    def _receive_with_socket(self, agent: socket.socket) -> bytes | None:
        """Like `_receive`. A read ends after the bytes that carry a descriptor, so it gets at most one (unix(7))."""
        try:
            received, descriptors, _, _ = socket.recv_fds(agent, 1 << 16, 1)
        except BlockingIOError:
            return None
        except OSError:
            return b""
        if descriptors:
            self.passed_socket = socket.socket(fileno=descriptors[0])
        return received

    def _read(self, line: bytes) -> Message | None:
        try:
            message = messages.decode(line)
        except ValueError:
            self.drops[VpnDrop.BAD_MESSAGE] += 1
            return None
        if isinstance(message, Leave):
            self.is_over = True
        elif isinstance(message, Linger):
            self._linger = message.seconds
        return message

    def _handle_agent_end(self, now: float) -> None:
        assert self._agent is not None
        self._unregister(self._agent)
        self._agent = None
        self._unsent = b""
        self.ends_at = now + self._linger
        self.is_over = self.is_over or self._handover_socket is None

    def _send_more(self) -> None:
        if self._agent is None:
            self._unsent = b""
            return
        try:
            self._unsent = self._unsent[self._agent.send(self._unsent) :]
        except BlockingIOError:
            pass
        except ConnectionError:
            return  # the next read returns EOF
        self.poller.modify(self._agent.fileno(), select.POLLIN | (select.POLLOUT if self._unsent else 0))

    # -- the handover socket

    def _accept_claimant(self) -> None:
        """Accept a connection from a new agent that wants to take over the data plane.

        The agent must run as the same Unix user. An earlier handover connection is closed, because it may be stuck.
        """
        assert self._handover_socket is not None
        try:
            claimant, _ = self._handover_socket.accept()
        except OSError:  # the client has disconnected, or no file descriptor is free
            return
        if _user_of(claimant) != os.geteuid():
            claimant.close()
            return
        self._disconnect_claimant()
        self._claimant = claimant
        self._claimant_lines = LineBuffer(MAX_CLAIM)
        self._register(claimant)

    def _receive_claim(self) -> None:
        assert self._claimant is not None
        received = _receive(self._claimant)
        if received is None:
            return
        try:
            lines = self._claimant_lines.feed(received)
            messages_received = [messages.decode(line) for line in lines]
        except OtherVersion:
            self._end_for_claimant()
        except ValueError:
            self.drops[VpnDrop.BAD_MESSAGE] += 1
            self._disconnect_claimant()
        else:
            if messages_received or not received:
                self._answer_claim(messages_received[0] if messages_received else None)

    def _answer_claim(self, message: Message | None) -> None:
        if isinstance(message, Leave):
            self._end_for_claimant()
        elif not isinstance(message, HandoverClaim) or self._handover is None:
            self._disconnect_claimant()
        elif not hmac.compare_digest(message.digest, self._handover.digest):
            self._end_for_claimant()
        elif self._agent is None:
            self._hand_over(self._handover)
        else:
            self._disconnect_claimant()

    def _end_for_claimant(self) -> None:
        """Stop this data plane, so that a new agent can start its own.

        If the old agent is still connected, the new agent is disconnected instead.
        """
        if self._agent is None:
            self.is_over = True
        else:
            self._disconnect_claimant()

    def _hand_over(self, handover: Handover) -> None:
        """Send the file descriptors to the new agent, which controls this data plane from now on.

        The device is handed over as not persistent, and the agent makes it persistent again. Versions that do not know
        persistence would otherwise leave it behind when they stop, and then fail to create it.
        """
        assert self._claimant is not None
        assert self._handover_socket is not None
        ready = messages.encode(DataPlaneReady(handover.code))
        with suppress(OSError):  # the device was deleted
            fcntl.ioctl(handover.tun, _TUNSETPERSIST, 0)
        try:
            with open(open_own_pidfd(), "rb", buffering=0) as process:
                descriptors = [handover.tun, handover.udp, self._handover_socket.fileno(), process.fileno()]
                socket.send_fds(self._claimant, [ready], descriptors)
        except OSError:  # the client is gone, or Linux is older than 5.3
            self._disconnect_claimant()
            return
        self._agent = self._claimant
        self._claimant = None
        self._lines = LineBuffer(messages.MAX_LINE)
        self.ends_at = NEVER

    def _disconnect_claimant(self) -> None:
        if self._claimant is not None:
            self._unregister(self._claimant)
            self._claimant = None

    # -- sockets

    def _register(self, source: socket.socket) -> None:
        source.setblocking(False)
        self.poller.register(source.fileno(), select.POLLIN)

    def _unregister(self, source: socket.socket) -> None:
        self.poller.unregister(source.fileno())
        source.close()


def _receive(source: socket.socket) -> bytes | None:
    """Return the received bytes, empty bytes at EOF, or None if no data is available."""
    try:
        return source.recv(1 << 16)
    except BlockingIOError:
        return None
    except OSError:
        return b""


def _user_of(claimant: socket.socket) -> int:
    credentials = claimant.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[1])
