"""Keeps the kernel's WireGuard peers and routes in sync with the ledger, and publishes this node's VPN details."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping
from concurrent.futures import Executor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address, IPv6Network
from typing import TYPE_CHECKING, Any

from kairos_core import Finding, KairosError, NetworkHost, Prefix, VpnSettings
from kairos_core.host.fingerprint import boot_id
from kairos_net_wireguard.kernel_state import EndpointSelection, KernelState, changes
from kairos_net_wireguard.report import Condition, diagnose, report
from kairos_net_wireguard.roster import Roster, WantedPeer, configure, make_roster, restricted
from kairos_sdk.firewall.guest_filter import GuestFilter
from kairos_sdk.overlay.attachment import PSK_PURPOSE
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.overlay.forwarding import RP_FILTER, read_sources, want_loose_reverse_path
from kairos_sdk.overlay.guests import GUESTS_TOPIC, AdmittedGuest, add_to_view, admitted_guests
from kairos_sdk.overlay.ip_versions import ip_version_fields, keys_without_common_version
from kairos_sdk.overlay.lan import read_lan
from kairos_sdk.overlay.local_pods import LocalPods
from kairos_sdk.overlay.subnets import MAX_OFFERED
from kairos_sdk.overlay.topology import Ip, RosterView, RoutePolicy

if TYPE_CHECKING:
    from kairos_net_wireguard.interface import Interface


PEERS_TOPIC = "peers"
"""The ledger topic in which each node publishes its name."""
UPKEEP_INTERVAL = 5.0
"""Seconds between polls of the kernel's peers. A poll tries a silent peer's next endpoint and reverts changes made by
other processes. It costs about 0.5 ms per peer."""
DEBOUNCE = 0.2
"""Seconds to wait after a ledger change before applying it, because changes arrive in bursts."""

REST = 20
"""The pause after a refresh, as a multiple of its duration. This limits refreshes to 5 % of a CPU with a thousand
peers. A higher value delays new peers in large networks."""

LONGEST_REST = 15.0
"""The longest pause after a refresh, in seconds."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Place:
    """This node's VPN addresses, the tunnel's MTU, and the network's pre-shared key."""

    address: IPv4Address
    ula: IPv6Network | None
    mtu: int
    psk: bytes = field(repr=False)


class AttachedNode:
    """Keeps the WireGuard interface in sync with the ledger. Blocking calls to the interface run in `thread`."""

    def __init__(
        self, host: NetworkHost, settings: VpnSettings, place: Place, interface: Interface, thread: Executor
    ) -> None:
        self._host = host
        self._settings = settings
        self._place = place
        self._interface = interface
        self._thread = thread
        self._key = host.identity.exchange_key("vpn").public_key().public_bytes_raw()
        self._lan = read_lan(settings.interface)
        self._pods = LocalPods(host, settings.interface, partial(want_loose_reverse_path, interface.kernel))
        self._endpoints = EndpointSelection()
        self._state = KernelState(0, 0)
        self._roster = Roster()
        self._admitted: Mapping[bytes, AdmittedGuest] = {}
        self._filter = GuestFilter(
            settings, host.state_directory, address=place.address, ula=place.ula, kernel=interface.kernel
        )
        self._pod_routes: frozenset[Prefix] = frozenset()
        self._gateways: Mapping[Prefix, IPv4Address] = {}
        self._since: dict[bytes, float] = {}  # when each live peer was first seen
        self._published: Mapping[str, Any] | None = None
        self._error = ""
        self._changed = asyncio.Event()

    @property
    def made(self) -> str:
        """Return an ID that differs each time the interface is recreated: the boot ID and the interface index."""
        return f"{boot_id()}.{self._state.index}"

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Create the interface and keep it up to date. On exit, remove this node's VPN endpoint from the ledger.

        If Kubernetes keeps running, the endpoint stays published. Raises NetworkError on entry.
        """
        self._state = await self._in_thread(self._interface.ensure)
        self._interface.configure(self._state.index)
        self._publish()
        tasks = [asyncio.create_task(self._follow()), asyncio.create_task(self._maintain())]
        try:
            async with self._interface.kernel.running(self._changed.set):  # the interface may have been deleted
                yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if not self._host.is_needed:
                # The key never changes, so it stays. Without `port`, peers stop sending handshakes. The next start
                # reuses `last_port` if it is free.
                self._host.publish(VPN_TOPIC, {"key": self._key, "last_port": self._state.port})

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def _follow(self) -> None:
        async for _ in self._host.changes():
            self._changed.set()

    async def _maintain(self) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            began = clock()
            try:
                self._set_error(await self._refresh())
            except KairosError as error:
                self._set_error(str(error))
            except Exception:  # a bug here must not freeze the network
                _log.exception("refreshing the VPN failed; retrying within %g s", UPKEEP_INTERVAL)
                await asyncio.sleep(1)
            rest = max(DEBOUNCE, min(LONGEST_REST, REST * (clock() - began)))
            with suppress(TimeoutError):
                async with asyncio.timeout(UPKEEP_INTERVAL):
                    await self._changed.wait()
            await asyncio.sleep(rest)
            self._changed.clear()

    async def _refresh(self) -> str:
        """Apply the ledger's peers and routes to the kernel. Return the first route error, or an empty string."""
        state = await self._in_thread(self._interface.ensure_up)
        if state.index != self._state.index and self._host.is_needed:
            _log.warning(
                "the VPN interface %s was recreated, so the routes and devices that Kubernetes added to it are lost",
                self._settings.interface,
            )
            self._host.renew()
        self._lan = read_lan(self._settings.interface)
        self._state = state
        self._interface.configure(state.index)
        self._pods.refresh(self._lan.networks)
        self._gateways = await self._in_thread(self._interface.gateways) if self._pods.pods.own else {}
        peers = self._read_ledger()
        now = asyncio.get_running_loop().time()
        alive = (key for key, peer in peers.items() if peer.keepalive and key not in self._admitted)
        self._since = {key: self._since.get(key, now) for key in alive}
        guests = restricted(peers, self._admitted)
        peers = {**peers, **{key: replace(peers[key], allowed=frozenset()) for key in self._filter.blocked(guests)}}
        wanted = tuple(changes(peers, self._endpoints.choose(peers, state, now), state))
        if wanted:
            await self._in_thread(lambda: self._interface.apply(wanted))
        if await self._filter.load(guests):
            self._changed.set()
        pods = self._routes_to_pods()
        routes = {**dict.fromkeys(self._roster.subnets), **pods}
        failed = self._interface.set_routes(routes)
        self._pod_routes = frozenset(pods.keys() - failed.keys())
        self._publish()  # publish last, when the kernel already accepts other nodes' pod traffic
        return next((f"{prefix} cannot be routed into the VPN: {reason}" for prefix, reason in failed.items()), "")

    def _read_ledger(self) -> Mapping[bytes, WantedPeer]:
        """Read the nodes and guest devices from the ledger, and return the WireGuard peers for the kernel."""
        view = self._view()
        before = self._roster
        node_keys = [entry.get("key") for entry in view.entries.values()]
        self._admitted, _ = admitted_guests(self._host.published(GUESTS_TOPIC), view.leases, node_keys)
        roster = make_roster(add_to_view(view, self._admitted), self._host.current_secret(PSK_PURPOSE))
        # Guests keep their pre-shared keys after a secret rotation, because those are in their configuration files.
        self._roster = replace(roster, peers=configure(roster.peers, self._admitted, self._place.psk))
        _log_changes(before, self._roster)
        return self._roster.peers

    def _routes_to_pods(self) -> Mapping[Prefix, Ip | None]:
        """Return the wanted routes to other nodes' pods, each with the source address that flannel's route uses."""
        sources = read_sources(self._pods.pods.own) if self._roster.pods else {}
        return {prefix: sources.get(prefix.version) for prefix in self._roster.pods} if self._pods.may_route else {}

    def _view(self) -> RosterView:
        host = self._host
        settings = self._settings
        sizes = {own.num_addresses for own in self._pods.pods.own}
        return RosterView(
            me=host.identity.peer_id,
            own_key=self._key,
            pool=settings.pool,
            policy=RoutePolicy(settings.accepted, settings.router, settings.routes, limit=MAX_OFFERED),
            entries=host.published(VPN_TOPIC),
            links=host.links(),
            leases=host.leases(self._settings.pool),
            ula=self._place.ula,
            networks=self._lan.networks,
            own_hosts=frozenset(self._lan.hosts),
            pods=self._pods.pods,
            other_clusters=self._pods.other_clusters(),
            pod_nodes={prefix[0]: node for prefix, node in self._gateways.items() if prefix.num_addresses in sizes},
        )

    def _publish(self) -> None:
        entry: dict[str, Any] = {"key": self._key, "port": self._state.port, "address": str(self._place.address)}
        entry |= {"hosts": list(self._lan.hosts), "ipv6": self._place.ula is not None}
        entry |= ip_version_fields(self._lan)
        entry |= {"routes": list(map(str, self._settings.routes))}
        entry |= {"pods": self._pods.pods.document} if self._pods.pods.own else {}
        if (forwarded := self._host.mapped(self._state.port)) is not None:  # this call also renews the port mapping
            entry["seen"] = [str(forwarded)]
        if entry != self._published:
            self._host.publish(VPN_TOPIC, entry)
            self._published = entry

    def _set_error(self, error: str) -> None:
        if error and error != self._error:
            _log.warning("%s", error)
        self._error = error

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
            guests={key: peer.name for key, peer in self._admitted.items()},
            access={key: self._filter.describe(guest.peer.access) for key, guest in self._admitted.items()},
            since={key: now - since for key, since in self._since.items()},
            pods=self._pod_routes,
            trouble=self._error or self._pods.trouble,
            has_fallback=self._pods.pods.has_fallback,
        )

    def state(self) -> dict[str, Any]:
        """Return the VPN status of this node and its peers as JSON-compatible data."""
        return report(self._condition(), time.time())

    def examine(self) -> tuple[Finding, ...]:
        """Return the health findings for the running VPN."""
        kernel = self._interface.kernel.examine(explained={self._filter.table, RP_FILTER})
        condition = replace(
            self._condition(),
            is_up=self._interface.is_up(),
            ip_versions=self._lan.versions,
            without_common_version=keys_without_common_version(self._lan, self._host.published(VPN_TOPIC).values()),
        )
        return (*diagnose(condition, time.time()), *self._filter.examine(), *kernel)


def _has_key(entry: Mapping[str, Any]) -> bool:
    return isinstance(entry.get("key"), bytes)


def _log_changes(before: Roster, after: Roster) -> None:
    """Log the subnet routes that were newly rejected, and the peers whose VPN entry has become invalid."""
    for (peer, prefix), reason in after.refused.items():
        if before.refused.get((peer, prefix)) != reason:
            _log.info("the route %s of peer %s is not accepted: %s", prefix, peer, reason)
    for peer in after.malformed - before.malformed:
        _log.warning("peer %s published invalid VPN settings", peer)
