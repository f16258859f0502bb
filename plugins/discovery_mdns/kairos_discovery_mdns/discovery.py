"""The discovery plugin `mdns`: announces this node on the local network, and finds peers there."""

from __future__ import annotations

import asyncio
import base64
import logging
import secrets
from contextlib import closing
from itertools import chain, repeat
from math import ceil

from kairos_core import Discovery, DiscoveryHost, NetworkError, RendezvousNames, Settings, netlink, setting
from kairos_discovery_mdns.lan import Lan, lan_of
from kairos_discovery_mdns.responder import TTL, Responder

log = logging.getLogger("kairos.discovery.mdns")

EARLY = (0.3, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0)
"""Seconds between the first rounds (announce, query, report) after startup or an interface change.

Each round costs about 700 bytes, plus a response from each unknown node. RFC 6762 requires doubling intervals.
"""

FOUND_ENOUGH = 8
"""Number of new peers after which the early rounds stop. The node then learns the other peers by gossip."""

STEADY = 60.0
"""Seconds between later rounds. This is how long the two halves of a partitioned LAN need to find each other again.

Each node sends two packets (IPv4, IPv6) of 260 bytes per round. Keep it at most half of `TTL`, so no record expires.
"""

ANNOUNCERS = 8
"""Nodes of one LAN that announce themselves in a later round. Every node must read every announcement, so on a larger
LAN each node skips rounds. Any one announcement joins the halves of a partitioned LAN."""

MAX_ROUNDS_APART = 10
"""Maximum rounds between two announcements of a node. Browsers ask for a record again after 14 minutes."""

WAITING = 2.0
"""Seconds between announcements while the node waits for peers, since no event signals the end of a LAN partition. A
higher value delays the recovery; each announcement costs at least 260 bytes, from waiting nodes only."""

PEERS_PER_WAIT = 4
"""Above this number of peers, `WAITING` grows proportionally. Every node must read every announcement, so this keeps
the total rate the same on a large LAN."""

OVERLAP = 30.0
"""Seconds for which an old name stays announced after a change, for nodes whose clocks are behind."""

RELOOK = 10.0
"""Seconds between periodic reads of the interfaces, in case a kernel notification is lost."""

SETTLE = 0.1
"""Seconds to wait after a change of interfaces: changes come in bursts."""


class MdnsSettings(Settings):
    """The settings in the configuration section `p2p.mdns`."""

    interfaces: list[str] = setting(
        default_factory=list,
        description="Announce on these network interfaces only. If empty, all LAN interfaces are used.",
    )


class MdnsDiscovery(Discovery):
    """Finds peers on the local network by multicast DNS (RFC 6762) and service discovery (RFC 6763)."""

    def __init__(self, settings: MdnsSettings | None = None, *, overlap: float = OVERLAP) -> None:
        """`overlap` is how many seconds a replaced mDNS instance name is still announced. Tests shorten it."""
        self._interfaces = tuple((settings or MdnsSettings()).interfaces)
        self._overlap = overlap
        self._lan = Lan()
        self._restart = asyncio.Event()

    async def run(self, beacon: DiscoveryHost) -> None:
        """Announce this node and browse for peers until cancelled.

        Raises NetworkError when port 5353 or netlink cannot be used.
        """
        # Both names are random, so an observer on the LAN learns nothing about the machine.
        responder = Responder(beacon.port, suffix=_random_name(), host=_random_name())
        responder.report(lambda: beacon.names().accept, beacon.found)
        try:
            monitor = netlink.Monitor(links=True)
        except OSError as error:
            raise NetworkError(f"cannot watch the network interfaces: {error}. Allow AF_NETLINK sockets") from error
        with closing(monitor):
            try:
                self._lan = self._read_and_log_lan()
                await responder.start(self._lan)
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._rotate(beacon, responder), name="mdns: rotate names")
                    tasks.create_task(self._follow(monitor, responder), name="mdns: follow interfaces")
                    tasks.create_task(self._announce_periodically(beacon, responder), name="mdns: pulse")
                    tasks.create_task(self._announce_while_waiting(beacon, responder), name="mdns: call")
            finally:
                await responder.close()

    def _read_lan(self) -> Lan:
        try:
            return lan_of(netlink.interfaces(), self._interfaces)
        except OSError as error:
            raise NetworkError(f"cannot read the network interfaces: {error}. Allow AF_NETLINK sockets") from error

    def _read_and_log_lan(self) -> Lan:
        lan = self._read_lan()
        if lan.names:
            log.info("announcing this node by mDNS on %s", ", ".join(lan.names))
        else:
            wanted = ", ".join(self._interfaces) or "a local network"
            log.warning(
                "no network interface is usable for mDNS yet (wanted: %s); waiting for one that is up and has an "
                "address",
                wanted,
            )
        return lan

    async def _rotate(self, beacon: DiscoveryHost, responder: Responder) -> None:
        known = RendezvousNames((), frozenset())
        async with asyncio.TaskGroup() as withdrawals:
            while True:
                names = beacon.names()
                if names == known:
                    await beacon.changed()
                    continue
                await responder.announce(names.announce)
                responder.report_known()
                for name in set(known.announce) - set(names.announce):
                    withdrawals.create_task(self._withdraw(name, beacon, responder), name="mdns: withdraw")
                known = names

    async def _withdraw(self, name: str, beacon: DiscoveryHost, responder: Responder) -> None:
        await asyncio.sleep(self._overlap)
        if name not in beacon.names().announce:  # a corrected clock can bring a name back
            await responder.withdraw([name])

    async def _follow(self, monitor: netlink.Monitor, responder: Responder) -> None:
        while True:
            await monitor.wait(RELOOK)
            try:
                if (lan := self._read_lan()) == self._lan:
                    responder.set_neighbors(lan)
                    continue
                await asyncio.sleep(SETTLE)
                self._lan = await responder.use(self._read_and_log_lan())
                self._restart.set()
            except (NetworkError, OSError, RuntimeError) as error:
                log.warning("cannot update the mDNS interfaces: %s; retrying in %.0f s", error, RELOOK)

    async def _announce_periodically(self, beacon: DiscoveryHost, responder: Responder) -> None:
        while True:
            self._restart.clear()
            known = len(beacon.peers)
            rounds_left = 0
            for delay in chain(EARLY, repeat(STEADY)):
                if await self._is_restarted(delay):
                    break
                if delay != STEADY:
                    if len(beacon.peers) <= known + FOUND_ENOUGH:
                        responder.repeat()
                        await responder.ask()
                    continue
                if not rounds_left:
                    rounds_left = rounds_apart(responder.count_known() + 1)
                    responder.set_ttl(TTL * rounds_left)
                    responder.repeat()
                rounds_left -= 1
                responder.report_known()

    async def _announce_while_waiting(self, beacon: DiscoveryHost, responder: Responder) -> None:
        """While this node waits for peers, repeat the mDNS announcement and report the cached peer addresses again."""
        while True:
            await asyncio.sleep(min(STEADY, WAITING * max(1.0, len(beacon.peers) / PEERS_PER_WAIT)))
            if beacon.is_waiting:
                responder.repeat()
                responder.report_known()

    async def _is_restarted(self, delay: float) -> bool:
        try:
            async with asyncio.timeout(delay):
                return await self._restart.wait()
        except TimeoutError:
            return False


def rounds_apart(nodes: int) -> int:
    """Return the rounds between two announcements of a node, on a LAN with this many nodes of its network."""
    return min(MAX_ROUNDS_APART, ceil(nodes / ANNOUNCERS))


def _random_name() -> str:
    return base64.b32encode(secrets.token_bytes(10)).decode().lower()
