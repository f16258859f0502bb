"""The dialer's sockets: each sends one probe, and the first that gets an answer becomes the path."""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from contextlib import suppress

from kairos_sdk.probing import wire
from kairos_sdk.probing.schedule import Dial, DialSchedule
from kairos_sdk.probing.service import ProbedService, open_socket, socket_name
from kairos_sdk.probing.wire import Step

logger = logging.getLogger(__name__)

MAX_SOCKETS = 128
"""Sockets that wait for an answer; the oldest is closed first. macOS allows a process 256 files by default."""

BATCH = 20
"""Probes for each call of `send`. With more, a socket may be closed before its answer arrives."""

FIRST_EPHEMERAL = 49152  # RFC 6335, section 6


class Dialer:
    """Sends the probes of a schedule."""

    def __init__(self, service: ProbedService, schedule: DialSchedule) -> None:
        self._service = service
        self._schedule = schedule
        self._loop = asyncio.get_running_loop()
        self._sockets: dict[socket.socket, Dial] = {}  # oldest first

    def send(self, me: bytes) -> None:
        """Send the probes that are due, and close the sockets of the attempts that have ended."""
        now = self._loop.time()
        due = self._schedule.due(now)
        for udp in [udp for udp, dial in self._sockets.items() if dial not in due]:
            self._release(udp).close()
        for _ in range(BATCH):
            if dial := self._schedule.next_probe(now):
                with suppress(OSError):  # the port is in use, or this machine is offline
                    self._probe(dial, me)

    def close(self) -> None:
        for udp in list(self._sockets):
            self._release(udp).close()

    def _probe(self, dial: Dial, me: bytes) -> None:
        if dial.probes == 1:
            logger.info("NAT probing (%s): dialing %s", self._service.name, dial.address)
        if len(self._sockets) >= MAX_SOCKETS:
            self._release(next(iter(self._sockets))).close()
        udp = open_socket(self._service, _local_port(dial))
        self._sockets[udp] = dial
        self._loop.add_reader(udp, self._receive, udp, me)
        udp.connect(socket_name(udp, dial.address.host, dial.address.port))
        udp.send(wire.encode(self._service.secret, Step.PROBE, me, dial.address))

    def _receive(self, udp: socket.socket, me: bytes) -> None:
        service = self._service
        dial = self._sockets[udp]
        now = self._loop.time()
        with suppress(OSError):  # an ICMP error for a probe that missed
            answer = wire.decode(service.secret, udp.recv(wire.SIZE + 1), dial.address)
            if answer == (Step.ACCEPT, me) and dial.is_due(now):
                udp.send(wire.encode(service.secret, Step.CONFIRM, me, dial.address))
                self._schedule.found(dial, now)
                logger.info("NAT probing found a path to %s (%s, %d probes)", dial.address, service.name, dial.probes)
                service.add_path(dial.member, self._release(udp), dial.address)

    def _release(self, udp: socket.socket) -> socket.socket:
        del self._sockets[udp]
        self._loop.remove_reader(udp)
        return udp


def _local_port(dial: Dial) -> int:
    """Return an opened port for one probe of each batch, in case the NAT keeps the port. Otherwise return 0."""
    if dial.probes % BATCH != 1:
        return 0
    return secrets.choice([port for port in wire.opened_ports(dial.address.port) if port >= FIRST_EPHEMERAL])
