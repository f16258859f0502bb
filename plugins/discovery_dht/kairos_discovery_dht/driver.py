"""The driver of the DHT node: runs it on the real socket, clock and disk."""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from random import SystemRandom

from kairos_core import Address, DiscoveryHost, Finding, Reachability, Severity, interface_addresses
from kairos_discovery_dht.contacts import MAX_FILE, Contacts, restored
from kairos_discovery_dht.external_address import ask_mirrors
from kairos_discovery_dht.family import BLOCKED_AFTER
from kairos_discovery_dht.nat import REACHABILITY
from kairos_discovery_dht.policy import Policy
from kairos_discovery_dht.rendezvous import FEW, Rendezvous

log = logging.getLogger("kairos.discovery.dht")

FILE = "dht-nodes"

SAVE = 600.0
"""Seconds between saves of the known DHT nodes. Raising it writes less, and loses more of them in a crash."""

RESOLVE = 300.0
"""Seconds between DNS lookups of the bootstrap hosts. While one of them has no address, the time grows from RETRY to
this."""

RETRY = 5.0

PERSISTENT = 30.0
"""The greatest pause between those lookups while this node looks for peers: a link may come up at any moment."""

LAN_FIRST = 1.0
"""Seconds that discovery in the LAN has before the public DHT is asked. Raising it spares the DHT the questions of
machines that stand side by side; each machine far from the others finds them so much later."""

FAREWELL = 0.5
"""Seconds that an agent may spend at its end on marking its records as left. Raising it delays the end of an agent
whose DHT is far away; lowering it leaves records of members that are gone, and peers knock there in vain."""

LOOK = 1.0
"""Seconds between checks whether the node looks for peers."""


class Participant:
    """Drives a rendezvous for as long as `run` lasts."""

    def __init__(self, bootstrap: Sequence[str], beacon: DiscoveryHost, policy: Policy, haste: float) -> None:
        self._bootstrap, self._beacon, self._policy, self._haste = bootstrap, beacon, policy, haste
        directory = beacon.state_directory
        self._file = directory / FILE if directory is not None else None
        self._contacts = restored(_read(self._file), bootstrap)
        self._part = Rendezvous(beacon.secret, (), self._contacts, SystemRandom(), policy)
        self._timer = asyncio.Event()
        self._told: Address | None = None  # where members were told to reach us
        self._addresses: dict[str, tuple[Address, ...]] = {}

    async def run(self) -> None:
        """Exchange addresses with peers until cancelled, then mark this node's records as left.

        Raises NetworkError when the beacon lends no socket.
        """
        with self._beacon.lane(self._receive) as self._send:
            if self._policy.is_public:
                await self._let_the_lan_be_first()
            try:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._follow_names(), name="dht: follow names")
                    tasks.create_task(self._follow_hosts(), name="dht: follow hosts")
                    tasks.create_task(self._run_timers(), name="dht: timers")
                    tasks.create_task(self._save(), name="dht: save")
            finally:
                try:
                    await self._depart()
                finally:
                    _write(self._file, self._contacts, self._bootstrap)

    @property
    def findings(self) -> Sequence[Finding]:
        """For `kairos doctor`: how many nodes of the DHT reply, and how peers in other networks reach this machine."""
        nat = self._part.reports.finding(_own_hosts(), self._beacon.port)
        if self._part.is_answered:
            name = "public DHT" if self._policy.is_public else "DHT"
            return [Finding("DHT", Severity.OK, f"{len(self._contacts)} nodes of the {name} answer"), nat]
        if self._policy.is_public:
            return [nat]
        message = f"nobody answers at {', '.join(self._bootstrap)}, so no node of another network is found"
        return [
            Finding("DHT", Severity.NOTE, message, "start a relay or an agent there, and let UDP through to its port")
        ]

    @property
    def reachability(self) -> Reachability | None:
        """The kind of NAT or firewall in front of this node; None until a DHT node has replied, or failed to."""
        if self._part.unanswered >= BLOCKED_AFTER:
            return Reachability.BLOCKED
        return REACHABILITY[self._part.reports.nat(_own_hosts())] if self._part.outside is not None else None

    @property
    def _is_lonely(self) -> bool:
        return self._beacon.is_waiting or self._beacon.is_alone

    @property
    def _needs_bootstrap(self) -> bool:
        """Whether to resolve the bootstrap hosts. For IPv6 once is enough: many machines never reach a node there."""
        if not self._policy.is_public or self._contacts.count(is_ipv6=False) < FEW:
            return True
        return self._contacts.count(is_ipv6=True) < FEW and len(self._addresses) < len(self._bootstrap)

    async def _let_the_lan_be_first(self) -> None:
        """Return when the node has found the peers that it needs, or LAN_FIRST has passed."""
        until = self._now() + LAN_FIRST
        while self._is_lonely and (left := until - self._now()) > 0:  # noqa: ASYNC110 - nothing wakes us
            await asyncio.sleep(min(left, 0.1) / self._haste)

    async def outside_of(self, udp: socket.socket) -> Address | None:
        """Return the external address of another socket of this machine, as DHT nodes see it."""
        mirrors = self._part.mirrors
        is_sole = not self._policy.is_public and len(mirrors) == 1  # the operator has chosen that node
        return await ask_mirrors(udp, mirrors, agreeing=1 if is_sole else 2)

    def _now(self) -> float:
        return time.monotonic() * self._haste

    def _receive(self, data: bytes, source: Address) -> None:
        try:
            self._part.receive(data, source, self._now(), time.time())
        finally:
            self._flush()

    def _flush(self) -> None:
        """Send the waiting datagrams, and knock at the addresses found."""
        for datagram, destination in self._part.datagrams_to_send():
            self._send(datagram, destination)
        for address in self._part.addresses_found():
            self._beacon.knock(address)
        self._beacon.relay_hints.report(self._part.found_relays)
        if self._part.reports.steady != self._told:
            self._told = self._part.reports.steady
            self._beacon.seen(self._told)
        self._timer.set()

    async def _depart(self) -> None:
        self._part.depart(self._now())
        with suppress(TimeoutError):
            async with asyncio.timeout(FAREWELL):
                await self._run_timers()

    async def _run_timers(self) -> None:
        part = self._part
        while not part.has_departed:
            self._timer.clear()
            part.is_lonely, part.mapped = self._is_lonely, self._beacon.mapped
            part.named_relays = self._beacon.relay_hints.named
            part.handle_timer(self._now(), time.time())
            self._flush()
            self._timer.clear()
            delay = (part.next_timer(self._now()) - self._now()) / self._haste
            try:
                async with asyncio.timeout(min(max(delay, 0.005), LOOK)):
                    await self._timer.wait()
            except TimeoutError:
                continue

    async def _follow_names(self) -> None:
        beacon, known = self._beacon, None
        while True:
            names = beacon.names()
            if names == known:
                await beacon.changed()
                continue
            self._part.is_lonely = self._is_lonely
            self._part.use(names, self._now())
            known = names
            self._timer.set()

    async def _follow_hosts(self) -> None:
        pause = RETRY
        while True:
            if self._needs_bootstrap:
                await asyncio.gather(*map(self._resolve, self._bootstrap))  # a name that hangs holds up no other
            if len(self._addresses) == len(self._bootstrap):
                pause = RESOLVE
            await asyncio.sleep(min(pause, PERSISTENT) if self._is_lonely else pause)
            pause = min(2 * pause, RESOLVE)

    async def _resolve(self, text: str) -> None:
        """Add the nodes of an entry of `p2p.bootstrap`; a host name stands for all its addresses."""
        address = Address.parse(text)
        try:
            found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
        except OSError as error:
            log.info("cannot find %s, a host of the DHT: %s", address.host, error.strerror or error)
            return
        self._addresses[text] = tuple(Address(str(name[0]), address.port) for *_, name in found)
        self._part.enter(tuple(dict.fromkeys(chain(*self._addresses.values()))), self._now())
        self._timer.set()

    async def _save(self) -> None:
        while True:
            await asyncio.sleep(SAVE)
            _write(self._file, self._contacts, self._bootstrap)


def _own_hosts() -> set[str]:
    return {str(card.own.ip) for card in interface_addresses()}


def _read(file: Path | None) -> str:
    try:
        return "" if file is None else file.read_bytes()[: MAX_FILE + 1].decode(errors="replace")
    except OSError:
        return ""


def _write(file: Path | None, contacts: Contacts, bootstrap: Sequence[str]) -> None:
    """Save the known DHT nodes. A failure is only logged: the next start then queries `p2p.bootstrap` alone."""
    if file is None or not len(contacts):
        return
    new = file.with_name(f"{file.name}.new")
    try:
        new.write_text(contacts.saved(bootstrap))
        new.replace(file)
    except OSError as error:
        log.info("cannot save %s: %s", file, error.strerror)
