"""Keeps the kernel's peers and routes as the ledger says while this node is attached, and publishes its own entry."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping
from concurrent.futures import Executor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv6Network
from typing import TYPE_CHECKING, Any, TypeVar

from kairos_core import Finding, GuestFilter, KairosError, NetworkHost, VpnSettings
from kairos_net_wireguard.entries import VPN_TOPIC
from kairos_net_wireguard.guests import (
    STOCK_PEERS_TOPIC,
    StockPeer,
    add_to_view,
    admitted_peers,
    configure,
    restricted,
)
from kairos_net_wireguard.host import boot_id, read_lan
from kairos_net_wireguard.kernel_state import EndpointSelection, KernelState, changes
from kairos_net_wireguard.pod_routes import OwnPods
from kairos_net_wireguard.prefixes import Prefix
from kairos_net_wireguard.report import Condition, diagnose, report
from kairos_net_wireguard.roster import Roster, RosterView, WantedPeer, make_roster

if TYPE_CHECKING:
    from kairos_net_wireguard.interface import Interface

T = TypeVar("T")

PSK_PURPOSE = "vpn psk"
"""The label under which the network's pre-shared key is derived from the token, as for the network `vpn`."""
PEERS_TOPIC = "peers"
"""The ledger topic in which each node gives its name, and names its cluster (`network_id`)."""
UPKEEP_INTERVAL = 5.0
"""Seconds between two readings of the kernel's peers, by which the next endpoint of a silent peer is tried, and changes
of other programs are mended. Lowering it costs more often about half a millisecond for each peer."""
DEBOUNCE = 0.2
"""Seconds between a change of the ledger and its effect, since changes come in groups."""
REST, LONGEST_REST = 20, 15.0
"""How many times as long as a refresh takes, the next one waits, and for how many seconds at most: with a thousand
peers the agent then needs a twentieth of a processor for them. Raising it lets peers come later in large networks."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Place:
    """This node's addresses in the VPN, the MTU there, and the pre-shared key of all its nodes."""

    address: IPv4Address
    ula: IPv6Network | None
    mtu: int
    psk: bytes = field(repr=False)


class AttachedNode:
    """Follows the ledger from `running` on. Calls of the interface block, so `thread` makes them, one by one."""

    def __init__(
        self, host: NetworkHost, settings: VpnSettings, place: Place, interface: Interface, thread: Executor
    ) -> None:
        self._host, self._settings, self._place = host, settings, place
        self._interface, self._thread = interface, thread
        self._key = host.identity.exchange_key("vpn").public_key().public_bytes_raw()
        self._lan = read_lan(settings.interface)
        self._pods = OwnPods(host, settings.interface, host.published(VPN_TOPIC).get(host.identity.peer_id, {}))
        self._endpoints = EndpointSelection()
        self._state = KernelState(0, 0)
        self._roster = Roster()
        self._stock_peers: Mapping[bytes, StockPeer] = {}
        self._filter = GuestFilter(settings, host.state_directory, address=place.address, ula=place.ula)
        self._pod_routes: frozenset[Prefix] = frozenset()
        self._gateways: Mapping[Prefix, IPv4Address] = {}
        self._since: dict[bytes, float] = {}  # living peers, and since when they are known
        self._published: Mapping[str, Any] | None = None
        self._trouble = ""
        self._changed = asyncio.Event()

    @property
    def made(self) -> str:
        """The boot and the interface's index: they tell this interface from an earlier one of the same name."""
        return f"{boot_id()}.{self._state.index}"

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Create the interface and keep it up to date until the exit, which withdraws the node's endpoint.

        Where Kubernetes goes on, the endpoint stays published. Raises NetworkError on entry.
        """
        self._state = await self._in_thread(self._interface.ensure)
        self._publish()
        tasks = [asyncio.create_task(self._follow()), asyncio.create_task(self._maintain())]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if not self._host.is_needed:
                # The key never changes, so it stays. Without `port` no peer sends handshakes any more; the next start
                # takes `last_port` again where it is free.
                self._host.publish(VPN_TOPIC, {"key": self._key, "last_port": self._state.port})

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def _follow(self) -> None:
        async for _ in self._host.changes():
            self._changed.set()

    async def _maintain(self) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            began = clock()
            try:
                self._note(await self._refresh())
            except KairosError as error:
                self._note(str(error))
            except Exception:  # a mistake here must not freeze the network
                _log.exception("the upkeep of the VPN failed; trying again within %g s", UPKEEP_INTERVAL)
                await asyncio.sleep(1)
            rest = max(DEBOUNCE, min(LONGEST_REST, REST * (clock() - began)))
            with suppress(TimeoutError):
                async with asyncio.timeout(UPKEEP_INTERVAL):
                    await self._changed.wait()
            await asyncio.sleep(rest)
            self._changed.clear()

    async def _refresh(self) -> str:
        """Tell the kernel what the ledger has and it has not. Returns what could not be done, or the empty text."""
        state = await self._in_thread(self._interface.ensure_up)
        if state.index != self._state.index and self._host.is_needed:
            _log.warning("%s was made anew: what Kubernetes had built on it is gone", self._settings.interface)
            self._host.renew()
        self._state, self._lan = state, read_lan(self._settings.interface)
        self._pods.refresh(self._lan)
        self._gateways = await self._in_thread(self._interface.gateways) if self._pods.prefixes.own else {}
        peers = self._read_ledger()
        now = asyncio.get_running_loop().time()
        living = (key for key, peer in peers.items() if peer.keepalive and key not in self._stock_peers)
        self._since = {key: self._since.get(key, now) for key in living}
        guests = restricted(peers, self._stock_peers)
        peers = {**peers, **{key: replace(peers[key], allowed=frozenset()) for key in self._filter.blocked(guests)}}
        wanted = tuple(changes(peers, self._endpoints.choose(peers, state, now), state))
        if wanted:
            await self._in_thread(lambda: self._interface.apply(wanted))
        if await self._filter.load(guests):
            self._changed.set()
        pods = self._pods.routes(self._roster.pods, self._lan)
        routes = {**dict.fromkeys(self._roster.subnets), **pods}
        failed = await self._in_thread(lambda: self._interface.set_routes(routes))
        self._pod_routes = frozenset(pods.keys() - failed.keys())
        self._publish()  # only now: the kernel already accepts packets from the others' pods
        return next((f"{prefix} cannot be routed into the VPN: {reason}" for prefix, reason in failed.items()), "")

    def _read_ledger(self) -> Mapping[bytes, WantedPeer]:
        """Make the roster anew, and return the wanted peers."""
        view, before = self._view(), self._roster
        node_keys = [entry.get("key") for entry in view.entries.values()]
        self._stock_peers = admitted_peers(self._host.published(STOCK_PEERS_TOPIC), view.leases, node_keys)
        roster = make_roster(add_to_view(view, self._stock_peers))
        # Stock peers keep their pre-shared keys through a rotation: those stand in their files.
        psk = self._host.current_secret(PSK_PURPOSE)
        nodes = {key: replace(peer, psk=psk) for key, peer in roster.peers.items() if key not in self._stock_peers}
        self._roster = replace(roster, peers=configure(roster.peers, self._stock_peers) | nodes)
        _log_changes(before, self._roster)
        return self._roster.peers

    def _view(self) -> RosterView:
        host = self._host
        clusters = {peer: entry.get("network_id") for peer, entry in host.published(PEERS_TOPIC).items()}
        ours = clusters.get(host.identity.peer_id)
        return RosterView(
            me=host.identity.peer_id,
            own_key=self._key,
            settings=self._settings,
            psk=self._place.psk,
            entries=host.published(VPN_TOPIC),
            links=host.links(),
            leases=host.leases(self._settings.pool),
            ula=self._place.ula,
            networks=self._lan.networks,
            own_hosts=frozenset(self._lan.hosts),
            pods=self._pods.prefixes,
            other_clusters=frozenset(peer for peer, cluster in clusters.items() if cluster != ours),
            gateways=self._gateways,
        )

    def _publish(self) -> None:
        entry: dict[str, Any] = {"key": self._key, "port": self._state.port, "address": str(self._place.address)}
        entry |= {"hosts": list(self._lan.hosts), "ipv6": self._place.ula is not None}
        entry |= {"routes": list(map(str, self._settings.routes))}
        entry |= {"pods": self._pods.prefixes.document} if self._pods.prefixes.own else {}
        if (forwarded := self._host.mapped(self._state.port)) is not None:  # asking keeps the mapping, too
            entry["seen"] = [str(forwarded)]
        if entry != self._published:
            self._host.publish(VPN_TOPIC, entry)
            self._published = entry

    def _note(self, trouble: str) -> None:
        if trouble and trouble != self._trouble:
            _log.warning("%s", trouble)
        self._trouble = trouble

    def _condition(self) -> Condition:
        names = {peer: str(entry.get("name", "")) for peer, entry in self._host.published(PEERS_TOPIC).items()}
        entries = self._host.published(VPN_TOPIC).items()
        now = asyncio.get_running_loop().time()
        return Condition(
            interface=self._settings.interface,
            address=str(self._place.address),
            mtu=self._place.mtu,
            state=self._state,
            wanted=self._roster.peers,
            names={entry["key"]: names.get(peer) or peer.short for peer, entry in entries if _has_key(entry)},
            guests={key: peer.name for key, peer in self._stock_peers.items()},
            access={key: self._filter.describe(peer.access) for key, peer in self._stock_peers.items()},
            since={key: now - since for key, since in self._since.items()},
            pods=self._pod_routes,
            trouble=self._trouble or self._pods.trouble,
            has_fallback=self._pods.prefixes.has_fallback,
        )

    def state(self) -> dict[str, Any]:
        """Return the report on this node and its peers, in JSON types."""
        return report(self._condition(), time.time())

    def examine(self) -> tuple[Finding, ...]:
        """Return the findings on the running VPN."""
        return (*diagnose(self._condition(), time.time()), *self._filter.examine())


def _has_key(entry: Mapping[str, Any]) -> bool:
    return isinstance(entry.get("key"), bytes)


def _log_changes(before: Roster, after: Roster) -> None:
    """Log each refusal once, not at each refresh."""
    for (peer, prefix), reason in after.refused.items():
        if before.refused.get((peer, prefix)) != reason:
            _log.info("the route %s of peer %s is not accepted: %s", prefix, peer, reason)
    for peer in after.malformed - before.malformed:
        _log.warning("peer %s published something that is not a VPN entry", peer)
