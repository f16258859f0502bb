"""The relay client: connects to all selected relays, and forwards between them and local sockets."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import logging
import random
import socket
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from kairos_core import Address, DiscoveryHost, Finding, NetworkError, PeerId, ProtocolError, Severity
from kairos_core.model import FindingKind
from kairos_discovery_relay.client.credentials import Credentials
from kairos_discovery_relay.client.datagrams import DatagramForwarder, bind_to_loopback
from kairos_discovery_relay.client.health_probes import HealthProbes, is_probe
from kairos_discovery_relay.client.hosts import LoopbackAddresses
from kairos_discovery_relay.client.link import RelayLink
from kairos_discovery_relay.client.streams import StreamForwarder
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import CALL, Frame, Kind
from kairos_sdk.system.sockets import list_ports_command

log = logging.getLogger("kairos.discovery.relay")

GOSSIP = "gossip"
REPORT_INTERVAL = 5.0
"""Seconds between checks for members at a relay that are not yet peers of this node."""

REPORT_BATCH = 8
"""Unknown members reported to the node per check. Each costs a relayed stream, and gossip with one reveals the rest."""

RECENT = 60.0
"""Seconds after its last datagram for which a member counts as reached through a relay."""

_ATTEMPTS = 32  # ports to try until one is free for UDP and TCP

_RELAY_UNREACHABLE = FindingKind("relay-unreachable", is_per_machine=True)


class RelayClient:
    """Connects to the relays. It provides loopback addresses through which local services reach relayed peers."""

    def __init__(self, relays: Sequence[str], beacon: DiscoveryHost, *, is_configured: bool = True) -> None:
        """Create the relay client. Raises NetworkError if the node provides no network secret or no peer ID."""
        if beacon.me is None:
            raise NetworkError(
                "the relay client cannot start: it has no peer ID, because no Kairos node is running in this process"
            )
        self._host = beacon
        self._credentials = Credentials(beacon.secret, beacon.me)
        self._links = [
            RelayLink(relay, self._credentials, self._receive, is_configured=is_configured) for relay in relays
        ]
        self._hosts = LoopbackAddresses()
        self._probes: defaultdict[bytes, HealthProbes] = defaultdict(HealthProbes)  # bounded by MAX_MEMBERS
        self._sockets: dict[int, DatagramForwarder] = {}
        self._streams = StreamForwarder(self._find_link, beacon.dropped)
        self._has_new = asyncio.Event()

    async def run(self) -> None:
        """Stay connected to the relays until cancelled. Raises NetworkError when no local port is free."""
        try:
            udp, tcp = _bind_pair()
            self._open(GOSSIP, self._host.port, udp)
            await self._streams.listen(tcp)
            async with asyncio.TaskGroup() as tasks:
                for link in self._links:
                    tasks.create_task(link.run(self._host.dropped), name=f"relay: {link.relay}")
                tasks.create_task(self._report_unknown_members(), name="relay: introduce")
        finally:
            await self._streams.close()
            while self._sockets:
                self._sockets.popitem()[1].close()

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        """Return the loopback address that reaches a peer's service through a relay; None if no relay has that peer."""
        member = self._credentials.number_of(peer)
        if not any(member in link.members for link in self._links):
            return None
        opened = self._sockets.get(_service_number(service))
        try:
            if opened is None:
                opened = self._open(service, port, bind_to_loopback(socket.SOCK_DGRAM, 0))
            opened.home = port
            return Address(self._hosts.host_of(member), opened.port)
        except OSError as error:
            log.warning("cannot relay traffic for %s: cannot open a local socket: %s", service, error.strerror)
        except ProtocolError as error:
            self._host.dropped(error.drop)
        return None

    def relay_to(self, peer: PeerId) -> str | None:
        """Return the relay that carries the traffic to a peer; None if we share no relay with the peer."""
        member = self._credentials.number_of(peer)
        links = [link for link in self._links if member in link.members]
        return self._best(links, member).relay if links else None

    def findings(self) -> Sequence[Finding]:
        """Return the `kairos doctor` finding for each relay."""
        return [_finding(link) for link in self._links]

    def _open(self, service: str, port: int, udp: socket.socket) -> DatagramForwarder:
        lane = _service_number(service)
        opened = self._sockets[lane] = DatagramForwarder(udp, port, partial(self._forward, lane))
        return opened

    def _forward(self, lane: int, host: str, data: bytes, size: int) -> None:
        try:
            link, member = self._find_link(host)
            link.send(Frame(Kind.DATAGRAMS, member, data, lane, size))
        except ProtocolError as error:
            self._host.dropped(error.drop)

    def _find_link(self, host: str) -> tuple[RelayLink, bytes]:
        """Return the relay connection and the peer for a loopback address. Raises ProtocolError (relay_absent)."""
        member = self._hosts.member_at(host)
        links = [link for link in self._links if member in link.members]
        if member is None or not links:
            raise ProtocolError(RelayDrop.ABSENT)
        if len(links) == 1:
            return links[0], member
        if request := self._probes[member].request_to_send((link.relay for link in links), time.monotonic()):
            for link in links:
                _send_probe(link, member, request)
        return self._best(links, member), member

    def _best(self, links: Sequence[RelayLink], member: bytes) -> RelayLink:
        """Return the fastest relay that reaches a peer. Relays that passed the last health probe are preferred."""
        silent = self._probes[member].silent if member in self._probes else ()
        return min(links, key=lambda link: (link.relay in silent, link.round_trip))

    def _receive(self, link: RelayLink, frame: Frame) -> None:
        """Handle a frame from a relay."""
        if frame.kind == Kind.HERE:
            self._has_new.set()
            return
        try:
            if frame.member not in link.members:
                raise ProtocolError(RelayDrop.ABSENT)
            host = self._hosts.host_of(frame.member)
            opened = self._sockets.get(frame.lane)
            if opened is None:
                raise ProtocolError(RelayDrop.ABSENT, "service")
            if frame.lane == _service_number(GOSSIP) and is_probe(frame.data):
                if reply := self._probes[frame.member].receive(link.relay, frame.data, time.monotonic()):
                    _send_probe(link, frame.member, reply)
            elif frame.kind == Kind.DATAGRAMS:
                link.heard_from[frame.member] = time.monotonic()
                opened.deliver(host, frame.data, frame.size)
            elif frame.kind != Kind.CALLED or len(frame.data) != CALL:
                raise ProtocolError(RelayDrop.MALFORMED, "call")
            else:
                self._streams.answer(link, frame.data, (opened.home_host, opened.home), host)
        except ProtocolError as error:
            self._host.dropped(error.drop)

    async def _report_unknown_members(self) -> None:
        """Report the relay's clients to this node's discovery for as long as they are unknown. Runs until cancelled."""
        while True:
            self._has_new.clear()
            here = set[bytes]().union(*(link.members for link in self._links))
            unknown = here - {self._credentials.number_of(peer) for peer in self._host.peers}
            # Sample randomly, so that members that never respond cannot block the others.
            for member in random.sample(sorted(unknown), min(len(unknown), REPORT_BATCH)):
                with suppress(ProtocolError):
                    self._host.found(Address(self._hosts.host_of(member), self._sockets[_service_number(GOSSIP)].port))
            with suppress(TimeoutError):
                async with asyncio.timeout(REPORT_INTERVAL if unknown else None):
                    await self._has_new.wait()


def _send_probe(link: RelayLink, member: bytes, echo: bytes) -> None:
    with suppress(ProtocolError):  # a congested relay fails the probe
        link.send(Frame(Kind.DATAGRAMS, member, echo, _service_number(GOSSIP), len(echo)))


def _service_number(service: str) -> int:
    """Return the number that identifies a service in relay frames. It is the same on every node."""
    return 0 if service == GOSSIP else 1 + hashlib.blake2b(service.encode(), digest_size=4).digest()[0] % 255


def _bind_pair() -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a TCP socket bound to the same port. Raises NetworkError."""
    for _ in range(_ATTEMPTS):
        try:
            udp = bind_to_loopback(socket.SOCK_DGRAM, 0)
            try:
                return udp, bind_to_loopback(socket.SOCK_STREAM, udp.getsockname()[1])
            except BaseException:
                udp.close()
                raise
        except OSError as error:
            failure = error
            if error.errno != errno.EADDRINUSE:
                break
    advice = f"List the ports in use: {list_ports_command()}"
    raise NetworkError(f"cannot open a local port for the relay: {failure.strerror}. {advice}")


def _finding(link: RelayLink) -> Finding:
    if link.is_up:
        delay = "" if link.round_trip == float("inf") else f" in {max(1.0, link.round_trip * 1000):.0f} ms"
        reached = sum(heard > time.monotonic() - RECENT for heard in link.heard_from.values())
        there = f"{len(link.members)} other nodes are connected, {reached} of them reached through it"
        return Finding("relay", Severity.OK, f"{link.relay} answers{delay}; {there}")
    advice = "check that the relay is running, and that the firewall allows outbound TCP to its port"
    return Finding(
        "relay",
        Severity.NOTE,
        f"{link.relay} is unreachable: {link.error}",
        advice,
        kind=_RELAY_UNREACHABLE,
        subject=str(link.relay),
    )
