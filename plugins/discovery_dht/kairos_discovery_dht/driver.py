"""Runs the DHT node's state machine with a real socket, clock and disk."""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from random import SystemRandom
from typing import TYPE_CHECKING

from kairos_core import Address, DiscoveryHost, Finding, Reachability, Severity, interface_addresses
from kairos_core.host.files import write_whole
from kairos_discovery_dht.contacts import load_contacts
from kairos_discovery_dht.external_address import query_external_address
from kairos_discovery_dht.lookup import LOST
from kairos_discovery_dht.member_watch import SOURCE, MemberWatch
from kairos_discovery_dht.nat import REACHABILITY, no_replies, two_symmetric_nats
from kairos_discovery_dht.policy import Policy
from kairos_discovery_dht.record_ids import record_ids
from kairos_discovery_dht.rendezvous import BLOCKED_AFTER, FEW, Rendezvous
from kairos_sdk.host.files import read_or_empty

if TYPE_CHECKING:
    from kairos_discovery_dht.probing import GossipProbing

log = logging.getLogger("kairos.discovery.dht")

FILE = "dht-nodes"

SAVE = 600.0
"""Seconds until the known DHT nodes are first saved. They are also saved when the agent stops."""

SAVE_AGAIN = 86400.0
"""Seconds between later saves. A lower value writes more to an SD card, and leaves newer nodes after a crash."""

RESOLVE = 300.0
"""Seconds between DNS lookups of the bootstrap hosts. After a failure, the delay grows from RETRY to this value."""

RETRY = 5.0

RESOLVE_WHILE_SEARCHING = 30.0
"""Maximum seconds between DNS lookups while this node is searching for peers, since a link may come up at any time."""

LAN_FIRST = 1.0
"""Seconds to wait for LAN discovery before using the public DHT. A higher value saves queries for nodes in one LAN, but
delays remote nodes by the same time."""

FIRST_REPLY = 1.0
"""Seconds for which the first election waits for any reply from DNS or the DHT. A higher value suits slow links, but
delays a cluster without internet access."""

FIRST_REPLY_FOR_BRIDGE = 8.0
"""The same for the commands of a bridge, which stop waiting anyway when it finds a node in the LAN."""

LEAVE_TIMEOUT = 0.5
"""Seconds that a shutdown waits for the latest address lists, before it marks this node's records as left. A higher
value delays shutdown if the DHT is slow; with a lower one, DHT nodes refuse more writes as outdated."""

CHECK_INTERVAL = 1.0
"""Seconds between checks of whether the node is searching for peers."""


class DhtDriver:
    """Runs the DHT node's state machine (`Rendezvous`) with a real socket, clock and disk."""

    def __init__(self, bootstrap: Sequence[str], beacon: DiscoveryHost, policy: Policy, haste: float) -> None:
        self._bootstrap = bootstrap
        self._host = beacon
        self._policy = policy
        self._haste = haste
        directory = beacon.state_directory
        self._file = directory / FILE if directory is not None else None
        self._contacts = load_contacts(read_or_empty(self._file) if self._file else "", bootstrap)
        ids = record_ids(beacon.me, is_bridge=beacon.is_bridge) if beacon.me is not None else None
        self._rendezvous = Rendezvous(beacon.secret, (), self._contacts, SystemRandom(), policy, record_ids=ids)
        self._members = MemberWatch(beacon, self._rendezvous, policy)
        self._first_reply_due = 0.0
        self._timer = asyncio.Event()
        self._reported: Address | None = None  # the external address last reported to the node
        self._unresolved: set[str] = set()
        self._addresses: dict[str, tuple[Address, ...]] = {}
        self._probing: GossipProbing | None = None
        self._has_other_sites = asyncio.Event()

    async def run(self) -> None:
        """Exchange addresses with peers until cancelled, then mark this node as departed in the DHT.

        Raises NetworkError if the discovery host provides no socket.
        """
        with self._host.lane(self._receive) as self._send:
            self._members.report(is_reading=True)
            is_new = self._host.is_waiting and not self._host.peers  # its first election waits for the DHT
            if self._policy.is_public and not is_new:
                await self._wait_for_lan_discovery()
            self._first_reply_due = self._now() + (FIRST_REPLY_FOR_BRIDGE if self._host.is_bridge else FIRST_REPLY)
            try:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._follow_names(), name="dht: follow names")
                    tasks.create_task(self._follow_hosts(), name="dht: follow hosts")
                    tasks.create_task(self._run_timers(), name="dht: timers")
                    tasks.create_task(self._save(), name="dht: save")
                    if self._policy.may_probe and self._host.can_add_paths:
                        tasks.create_task(self._probe(), name="dht: NAT probing")
            finally:
                try:
                    await self._depart()
                finally:
                    self._host.report_unanswered(SOURCE, ())
                    self._save_contacts()

    @property
    def findings(self) -> Sequence[Finding]:
        """The `kairos doctor` findings: the number of responding DHT nodes, and the NAT type."""
        nat = self._rendezvous.reports.finding(_own_hosts(), self._host.port)
        if self._probing is not None and (hosts := self._probing.hosts_beyond_probing):
            nat = two_symmetric_nats(hosts)
        if self.reachability is Reachability.BLOCKED:  # the reports are from before the silence
            nat = no_replies(has_worked=self._rendezvous.outside is not None)
        elif self._rendezvous.is_answered:
            name = "public DHT" if self._policy.is_public else "DHT"
            return [Finding("DHT", Severity.OK, f"{len(self._contacts)} nodes of the {name} answer"), nat]
        if self._policy.is_public:
            return [nat]
        message = f"no reply from {', '.join(self._bootstrap)}, so peers in other networks cannot be found"
        return [
            Finding(
                "DHT",
                Severity.NOTE,
                message,
                "run a Kairos relay or agent at the DHT bootstrap address, and allow UDP to its port",
                code="dht-unreachable",
            )
        ]

    @property
    def reachability(self) -> Reachability | None:
        """The kind of NAT or firewall in front of this node. It is None until a DHT query is answered or times out."""
        if self._rendezvous.unanswered >= BLOCKED_AFTER:
            return Reachability.BLOCKED
        return (
            REACHABILITY[self._rendezvous.reports.nat(_own_hosts())] if self._rendezvous.outside is not None else None
        )

    @property
    def probing_host(self) -> str | None:
        """This node's public IPv4 address, while it takes part in NAT probing."""
        return self._probing.own_host if self._probing is not None else None

    @property
    def _is_searching(self) -> bool:
        return self._host.is_waiting or self._host.is_alone

    @property
    def _needs_bootstrap(self) -> bool:
        """Return True if this node must look up the DHT bootstrap hosts in DNS.

        If only IPv6 DHT nodes are lacking, each host name is resolved only once.
        """
        if not self._policy.is_public or self._contacts.count(is_ipv6=False) < FEW:
            return True
        return self._contacts.count(is_ipv6=True) < FEW and len(self._addresses) < len(self._bootstrap)

    async def _wait_for_lan_discovery(self) -> None:
        """Wait up to LAN_FIRST seconds, so that this node can first find its peers on the local network."""
        until = self._now() + LAN_FIRST
        while self._is_searching and (left := until - self._now()) > 0:  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(min(left, 0.1) / self._haste)

    async def outside_of(self, udp: socket.socket) -> Address | None:
        """Ask DHT nodes for the external (NAT) address of another local UDP socket, and return that address."""
        nodes = self._rendezvous.mirrors
        is_sole = not self._policy.is_public and len(nodes) == 1  # the administrator trusts that node
        return await query_external_address(udp, nodes, agreeing=1 if is_sole else 2)

    def _now(self) -> float:
        return asyncio.get_running_loop().time() * self._haste

    def _receive(self, data: bytes, source: Address) -> None:
        try:
            self._rendezvous.receive(data, source, self._now(), time.time())
        finally:
            self._flush()

    def _flush(self) -> None:
        """Send the queued datagrams, and start NAT hole punching to the peer addresses that were found in the DHT."""
        for datagram, destination in self._rendezvous.datagrams_to_send():
            self._send(datagram, destination)
        for address in self._rendezvous.addresses_found():
            self._host.knock(address)
        self._host.relay_hints.report(self._rendezvous.found_relays)
        if self._rendezvous.reports.steady != self._reported:
            self._reported = self._rendezvous.reports.steady
            self._host.seen(self._reported)
        self._timer.set()

    async def _depart(self) -> None:
        self._rendezvous.depart(self._now())
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT):
                await self._run_timers()
        self._rendezvous.finish_departure(self._now(), time.time())
        self._flush()

    async def _run_timers(self) -> None:
        rendezvous = self._rendezvous
        while not rendezvous.has_departed:
            self._timer.clear()
            rendezvous.is_lonely = self._is_searching
            rendezvous.mapped = self._host.mapped
            rendezvous.named_relays = self._host.relay_hints.named
            self._members.observe(self._now(), time.time())
            rendezvous.handle_timer(self._now(), time.time())
            expects_reply = not rendezvous.is_answered and self._now() < self._first_reply_due
            self._members.report(is_reading=rendezvous.is_reading or expects_reply)
            if not self._has_other_sites.is_set() and self._members.sees_other_site():
                self._has_other_sites.set()
            self._flush()
            self._timer.clear()
            delay = (rendezvous.next_timer(self._now()) - self._now()) / self._haste
            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(delay, 0.005), CHECK_INTERVAL)):
                    await self._timer.wait()

    async def _probe(self) -> None:
        await self._has_other_sites.wait()
        from kairos_discovery_dht.probing import GossipProbing  # noqa: PLC0415 - a single site never needs it

        self._probing = GossipProbing(self._host, self._rendezvous, self._now, self._timer.set)
        await self._probing.run()

    async def _follow_names(self) -> None:
        beacon = self._host
        known = None
        while True:
            names = beacon.names()
            if names == known:
                await beacon.changed()
                continue
            self._rendezvous.is_lonely = self._is_searching
            self._rendezvous.use(names, self._now())
            known = names
            self._timer.set()

    async def _follow_hosts(self) -> None:
        pause = RETRY
        while True:
            if self._needs_bootstrap:
                await asyncio.gather(*map(self._resolve, self._bootstrap))  # a slow name must not block others
            if len(self._addresses) == len(self._bootstrap):
                pause = RESOLVE
            elif not self._addresses and not self._contacts:  # there is nobody to ask
                self._first_reply_due = 0.0
                self._timer.set()
            is_urgent = self._is_searching or self._host.lost_peers
            await self._sleep_in_this_network(min(pause, RESOLVE_WHILE_SEARCHING) if is_urgent else pause)
            pause = min(2 * pause, RESOLVE)

    async def _sleep_in_this_network(self, seconds: float) -> None:
        """Sleep, but wake up if this machine's addresses change."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._members.moved.wait()
        self._members.moved.clear()

    async def _resolve(self, text: str) -> None:
        """Resolve the name of a bootstrap host, and use each of its IP addresses as a DHT node."""
        address = Address.parse(text)
        try:
            found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
        except OSError as error:
            if text not in self._unresolved:  # a site without internet tries for years
                self._unresolved.add(text)
                log.info("cannot resolve the DHT bootstrap host %s: %s", address.host, error.strerror or error)
            return
        self._unresolved.discard(text)
        if not self._addresses:  # DNS works, so the DHT will probably answer too
            self._first_reply_due = max(self._first_reply_due, self._now() + LOST)
        self._addresses[text] = tuple(Address(str(name[0]), address.port) for *_, name in found)
        self._rendezvous.enter(tuple(dict.fromkeys(chain(*self._addresses.values()))), self._now())
        self._timer.set()

    async def _save(self) -> None:
        await asyncio.sleep(SAVE)
        while True:
            self._save_contacts()
            await asyncio.sleep(SAVE_AGAIN if self._contacts else SAVE)

    def _save_contacts(self) -> None:
        """Save the known DHT nodes. A failure is only logged: a restarted agent then uses only `p2p.bootstrap`."""
        if self._file is None or not self._contacts:
            return
        try:
            write_whole(self._file, self._contacts.saved(self._bootstrap).encode(), is_durable=False)
        except OSError as error:
            log.info("cannot save %s: %s", self._file, error.strerror)


def _own_hosts() -> set[str]:
    return {str(address.own.ip) for address in interface_addresses()}
