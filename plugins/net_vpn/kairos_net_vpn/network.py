"""The network plugin `vpn`: leases this node's address, publishes its endpoints, and configures the data plane."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface
from pathlib import Path
from typing import Any

from kairos_core import Attachment, Finding, Network, NetworkError, NetworkHost, PeerId, VpnSettings, netlink
from kairos_net_vpn import preflight
from kairos_net_vpn.dataplane.messages import Configure, Stats
from kairos_net_vpn.host import masquerade
from kairos_net_vpn.host.device import TunDevice
from kairos_net_vpn.host.lan import is_up
from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.members.admin_requests import UNCHECKED, AdminRequests, ThisNode
from kairos_net_vpn.members.checks import DROP_WINDOW, Condition, diagnose
from kairos_net_vpn.members.exits import Exits, remove_leftovers
from kairos_net_vpn.members.external_endpoints import OutsideEndpoints, QuerySchedule
from kairos_net_vpn.members.guest_rules import GuestRules, configure_guests
from kairos_net_vpn.members.moved_guests import MovedGuests
from kairos_net_vpn.members.report import DataPlaneState, report
from kairos_net_vpn.members.roster import Roster, make_roster
from kairos_net_vpn.members.statistics import DeadPeerDetection, RecentDrops
from kairos_net_vpn.preparation import open_sockets, require_free_address
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.routing.pod_routes import PodRoutes
from kairos_net_vpn.routing.routes import Routes
from kairos_net_vpn.supervision import handover
from kairos_net_vpn.supervision.supervisor import DataPlaneSupervisor
from kairos_net_vpn.wireguard.spec import Timing
from kairos_sdk.firewall.guest_filter import GuestFilter
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.overlay.attachment import PSK_PURPOSE, lease_address, preview_attachment, require_free_pool
from kairos_sdk.overlay.entries import RECORD_VERSION, VPN_TOPIC
from kairos_sdk.overlay.forwarding import RP_FILTER, want_forwarding
from kairos_sdk.overlay.guests import GUESTS_TOPIC, AdmittedGuest, add_to_view, admitted_guests
from kairos_sdk.overlay.ip_versions import ip_version_fields, keys_without_common_version
from kairos_sdk.overlay.lan import Lan, read_lan
from kairos_sdk.overlay.topology import RosterView, RoutePolicy
from kairos_sdk.overlay.ula import ULA_PURPOSE, ula_address, ula_subnet

KUBERNETES_LINGER = 3600.0
"""Seconds that the data plane keeps running without an agent while Kubernetes uses the VPN, so that pods stay connected
until the agent is repaired. A higher value keeps a permanently stopped machine in the network longer. Its lease lasts a
day."""
UPKEEP_INTERVAL = 5.0
"""Seconds between polls of the data plane's statistics, and of this machine's addresses in case the kernel sends no
change event. Each poll costs about 1 ms."""

_log = logging.getLogger(__name__)


class VpnNetwork(Network):
    """An encrypted tunnel between all nodes, in which each node leases an address."""

    def __init__(
        self, settings: VpnSettings | None = None, *, timing: Timing | None = None, allowed: Offloads | None = None
    ) -> None:
        self._settings = settings or VpnSettings()
        self._timing = timing or Timing()
        self._allowed = allowed or Offloads()
        self._attached: _AttachedNode | None = None
        self._unattached: AdminRequests | None = None

    def state(self) -> Mapping[str, Any]:
        """Return the report on this node and its peers (`members/report.py`); empty while the node is not attached."""
        return self._attached.state() if self._attached is not None else {}

    async def order(self, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle a request to select an exit node (key `exit`) or manage WireGuard guests. Raises NetworkError."""
        if self._attached is None:
            raise NetworkError("the VPN is not up on this node. For the reason, run: kairos status")
        if order.keys() == {"exit"}:
            return self._attached.choose_exit(order["exit"])
        return await self._attached.admin_requests.handle(order)

    async def order_unattached(self, host: NetworkHost, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Manage the WireGuard guests of the nodes from a bridge that has no tunnel. Raises NetworkError."""
        if "exit" in order:
            return await super().order_unattached(host, order)
        self._unattached = self._unattached or AdminRequests.without_tunnel(host, self._settings)
        return await self._unattached.handle(order)

    def preview(self) -> Attachment:
        return preview_attachment(self._settings)

    def examine(self) -> Sequence[Finding]:
        if self._attached is not None:
            return tuple(self._attached.examine())
        return list(preflight.examine(self._settings, read_lan(self._settings.interface)))

    def attach(self, host: NetworkHost) -> AbstractAsyncContextManager[Attachment]:
        """Keep the tunnel up for the duration of the `async with` block. Raises NetworkError if it cannot start."""
        return self._attach(host)

    @asynccontextmanager
    async def _attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        settings = self._settings
        remove_leftovers(host.state_directory)
        await handover.end_others(host.state_directory, settings.interface if settings.create else "")
        if not settings.create:
            await GuestFilter.remove(host.state_directory)
            yield Attachment()
            return
        lan = read_lan(settings.interface)
        require_free_pool(settings, lan.networks)
        address = await lease_address(host, settings)
        require_free_address(settings, address)
        device = self._device(host, address, lan)
        device.may_exist = handover.has_socket(host.state_directory, settings.interface)
        want_forwarding(device.kernel, settings)
        configure = self._configuration(host, device, lan)
        running = await handover.claim(host.state_directory, configure)
        with open_sockets(host, settings, running) as (udp, handover_socket):
            device.set_persistent(host.is_needed and handover_socket is not None)
            if running is not None:
                device.adopt(running.tun)
            outside = await host.outside_of(udp) if running is None else None
            supervisor = DataPlaneSupervisor(configure, udp, device, _counter(host), handover_socket=handover_socket)
            node = _AttachedNode(host, settings, supervisor, device, udp=udp, lan=lan, timing=self._timing)
            node.outside.mirrored = outside
            try:
                await supervisor.start(running)
                async with device.kernel.running(node.after_kernel_check), node.exits.running(), node.running():
                    self._attached = node
                    attachment = Attachment(settings.interface, str(address), made=device.made, carries_pods=True)
                    yield attachment if settings.use else Attachment()
            finally:
                self._attached = None
                if host.is_needed and supervisor.can_detach:
                    device.set_persistent(True)
                    supervisor.set_linger(KUBERNETES_LINGER)
                    await supervisor.detach()
                    device.close()
                else:
                    await supervisor.close()
                    device.remove()
                    handover.remove_socket(host.state_directory, settings.interface)
                    await GuestFilter.remove(host.state_directory)

    async def remove(self, state_directory: Path) -> None:
        remove_leftovers(state_directory)
        await handover.end_others(state_directory)
        await masquerade.remove_orphans()
        await GuestFilter.remove(state_directory)

    def _device(self, host: NetworkHost, address: IPv4Address, lan: Lan) -> TunDevice:
        settings = self._settings
        ipv6 = None
        if settings.ipv6:
            subnet = ula_subnet(host.secret(ULA_PURPOSE))
            ipv6 = IPv6Interface((ula_address(subnet, address), subnet.prefixlen))
        ipv4 = IPv4Interface((address, settings.pool.prefixlen))
        mtu = settings.inner_mtu(lan.mtu, has_ipv6_pods=host.has_ipv6_pods)
        return TunDevice(settings.interface, ipv4, mtu, ipv6, vnet=self._allowed.vnet)

    def _configuration(self, host: NetworkHost, device: TunDevice, lan: Lan) -> Configure:
        return Configure(
            private_key=host.identity.exchange_key("vpn").private_bytes_raw(),
            psk=host.secret(PSK_PURPOSE),
            address=str(device.address.ip),
            subnet=str(self._settings.pool),
            mtu=self._settings.inner_mtu(lan.mtu, has_ipv6_pods=host.has_ipv6_pods),
            ipv6=str(device.ipv6 or ""),
            routes=tuple(map(str, self._settings.offered)),
            timing=self._timing,
            allowed=self._allowed,
            interface=self._settings.interface,
            port=self._settings.port,
        )


class _AttachedNode:
    """The running VPN of this node.

    Publishes this node's ledger entry, and builds the peers and routes from the entries of other nodes.
    """

    def __init__(  # noqa: PLR0913 - constructed only in _attach
        self,
        host: NetworkHost,
        settings: VpnSettings,
        supervisor: DataPlaneSupervisor,
        device: TunDevice,
        *,
        udp: socket.socket,
        lan: Lan,
        timing: Timing,
    ) -> None:
        self._host = host
        self._settings = settings
        self._policy = RoutePolicy(settings.accepted, settings.router, settings.routes)
        self._supervisor = supervisor
        self._device = device
        self._routes = Routes(device.name, kernel=device.kernel)
        self._pods = PodRoutes(host, device.name, VPN_TOPIC, kernel=device.kernel)
        if self._pods.pods.own:  # a new data plane must accept packets for these pods from the start
            supervisor.set_pods(map(str, self._pods.pods.own))
        self._udp = udp
        port: int = udp.getsockname()[1]
        self._port = port
        self._lan = lan
        self._key = host.identity.exchange_key("vpn").public_key().public_bytes_raw()
        self._timing = timing
        self._roster: tuple[RosterView, Roster] | None = None
        self._unusable: frozenset[PeerId] = frozenset()
        self._admitted: Mapping[bytes, AdmittedGuest] = {}
        mtu = settings.inner_mtu(lan.mtu, has_ipv6_pods=host.has_ipv6_pods)
        ula = device.ipv6.network if device.ipv6 is not None else None
        self._node = ThisNode(device.name, device.address.ip, settings.pool, port, mtu, host.secret(PSK_PURPOSE), ula)
        self.admin_requests = AdminRequests(host, self._node, is_port_fixed=bool(settings.port))
        self._moved_guests = MovedGuests(host, settings.pool, self.admin_requests)
        self._guest_port = UNCHECKED
        self._guests_changed = asyncio.Event()
        self._has_nft = find_nft() is not None
        self.exits = Exits(host, settings, self._node, kernel=device.kernel)
        self._guests = GuestRules(
            GuestFilter(settings, host.state_directory, address=device.address.ip, ula=ula, kernel=device.kernel)
        )
        self.outside = OutsideEndpoints()
        self._outside_queries = QuerySchedule()
        self._awaited: dict[bytes, float] = {}  # when each live peer was first seen
        self._dead_peers = DeadPeerDetection()
        self._drops = RecentDrops(DROP_WINDOW)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Publish this node's VPN entry and watch the ledger. Withdraw the node's endpoints when the block ends."""
        self._address_monitor = netlink.Monitor()
        self._lan_cache = netlink.Cache(lambda: read_lan(self._device.name))
        filtering = partial(self._guests.maintain, self._refresh, self._supervisor.stats)
        tasks = [
            asyncio.create_task(_retry_forever("following the ledger", self._follow)),
            asyncio.create_task(_retry_forever("maintenance", self._maintain)),
            asyncio.create_task(_retry_forever("following the external address", self._follow_external_address)),
            asyncio.create_task(_retry_forever("answering bridges", self.admin_requests.delegation.serve)),
            asyncio.create_task(_retry_forever("moving guests", self._moved_guests.move)),
            asyncio.create_task(_retry_forever("filtering guests", filtering)),
            asyncio.create_task(_retry_forever("checking the guests' port", self._watch_guest_port)),
            asyncio.create_task(_retry_forever("NAT probing", self._probe)),
        ]
        self._publish()
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._address_monitor.close()
            self._lan_cache.close()
            if not self._host.is_needed:
                # The key never changes, so it stays. Without `port`, peers stop sending handshakes. The next start
                # reuses `last_port`, because guests have that port in their wg-quick files.
                self._host.publish(VPN_TOPIC, {"key": self._key, "last_port": self._port})

    def after_kernel_check(self) -> None:
        """Update the guest firewall and the exit node status after a check of the kernel's nftables tables.

        A table may have been loaded late, or another program may keep changing it.
        """
        self._guests.recheck()
        if self.exits.start_offering():
            self._publish()

    def _publish(self) -> None:
        entry: dict[str, Any] = {"key": self._key, "records": RECORD_VERSION, "port": self._port}
        entry |= {"address": str(self._device.address.ip), "hosts": list(self._lan.hosts), "seen": [*self.outside.seen]}
        entry |= {"ipv6": self._device.ipv6 is not None, "routes": list(map(str, self._settings.offered))}
        entry |= {"pods": self._pods.pods.document} if self._pods.pods.own else {}
        entry |= ip_version_fields(self._lan)
        entry |= {"exit": True} if self.exits.is_offered else {}
        entry |= {"guest_rules": True, "guest_port": self._guest_port}
        entry |= {} if self._has_nft else {"nft": False}
        self._host.publish(VPN_TOPIC, entry)

    async def _follow(self) -> None:
        changes = self._host.changes()
        self._refresh()
        async for _ in changes:
            self._refresh()

    async def _probe(self) -> None:
        changes = self._host.changes()
        while self._host.probing_host() is None:
            await anext(changes)
        from kairos_net_vpn.probing import VpnProbing  # noqa: PLC0415 - a single site never needs it

        await VpnProbing(self._host, self._supervisor, self._udp.family).run()

    async def _watch_guest_port(self) -> None:
        """Publish whether this machine's firewall admits WireGuard guests, as long as there are any."""
        while not self._admitted:
            self._guests_changed.clear()
            await self._guests_changed.wait()
        from kairos_net_vpn.members.guest_port import watch_port  # noqa: PLC0415 - most networks have no guests

        await watch_port(self._port, self._guests_changed, self._set_guest_port, is_needed=lambda: bool(self._admitted))
        self._set_guest_port(UNCHECKED)

    def _set_guest_port(self, state: str) -> None:
        if state != self._guest_port:
            self._guest_port = state
            self._publish()

    async def _maintain(self) -> None:
        made = self._device.made
        while True:
            is_needed = self._host.is_needed and self._supervisor.can_detach
            self._supervisor.set_linger(KUBERNETES_LINGER if is_needed else self._timing.linger)
            self._device.set_persistent(is_needed)
            await self._address_monitor.wait(UPKEEP_INTERVAL)
            if self._device.made != made and self._host.is_needed:
                _log.warning(
                    "the VPN interface %s was recreated, so the routes and devices that Kubernetes added to it are "
                    "lost",
                    self._device.name,
                )
                self._host.renew()
            before = self._lan
            self._lan = self._lan_cache.get()
            if (self._lan.hosts, self._lan.versions) != (before.hosts, before.versions):
                self._supervisor.report_address_change()
                self._publish()
            if not self._has_nft and find_nft() is not None:
                self._has_nft = True
                self._publish()
            stats = await self._supervisor.stats()
            if stats is not None:
                now = asyncio.get_running_loop().time()
                self._dead_peers.note(stats, now)
                self._drops.note(stats, now)
                await self._update_outside(stats, now)
            self._refresh()

    async def _update_outside(self, stats: Stats, now: float) -> None:
        """Take this node's external endpoints from the peers' reports, and ask the DHT if those do not suffice."""
        self.outside.reported = stats.seen
        peers = self._roster[1].peers if self._roster is not None else {}
        if self._outside_queries.is_due(peers, stats, self._dead_peers.unanswered(now), now):
            await self._query_outside()

    async def _query_outside(self) -> None:
        self.outside.mirrored = await self._host.outside_of(self._udp) or self.outside.mirrored

    async def _follow_external_address(self) -> None:
        """Publish the VPN's new external endpoint as soon as the node has noticed that its own has changed."""
        known = self._host.external_address
        async for _ in self._host.changes():
            if self._host.external_address not in (known, None):
                known = self._host.external_address
                await self._query_outside()
                self._publish_seen()

    def _publish_seen(self) -> None:
        """Publish this node's external (NAT) endpoints in the ledger if they have changed."""
        seen = self.outside.told(self._host.mapped(self._port), self._lan.hosts)
        if seen != self.outside.seen:
            self.outside.seen = seen
            self._publish()

    def _refresh(self) -> None:
        """Rebuild the peers and routes from the ledger, and pass them to the data plane and the kernel."""
        self._publish_seen()
        host = self._host
        links = self._host.links()
        pods_changed = self._pods.refresh(self._lan.networks)
        if pods_changed:
            self._supervisor.set_pods(map(str, self._pods.pods.own))
        view = RosterView(
            me=host.identity.peer_id,
            own_key=self._key,
            own_hosts=frozenset(self._lan.hosts),
            pool=self._settings.pool,
            entries=host.published(VPN_TOPIC),
            links=links,
            leases=host.leases(self._settings.pool),
            ula=self._device.ipv6.network if self._device.ipv6 is not None else None,
            policy=self.exits.policy(self._policy),
            networks=self._lan.networks,
            routed=frozenset(self._routes.wanted),
            pods=self._pods.pods,
            pod_nodes=self._pods.pod_nodes(),
            other_clusters=self._pods.other_clusters(),
            psk=host.current_secret(PSK_PURPOSE),
            detours={link.peer: at for link in links if (at := host.detour(VPN_TOPIC, self._port, link.peer))},
        )
        node_keys = [value.get("key") for value in view.entries.values()]
        admitted, malformed = admitted_guests(host.published(GUESTS_TOPIC), view.leases, node_keys)
        if admitted.keys() != self._admitted.keys():
            self._guests_changed.set()
        self._admitted = admitted
        view = add_to_view(view, self._admitted)
        if self._roster is None or self._roster[0] != view:  # most ledger changes do not affect the VPN
            self._roster = view, make_roster(view)
        roster = self._roster[1]
        unusable = roster.unusable | malformed
        for peer in sorted(unusable - self._unusable):
            _log.warning("peer %s published invalid VPN settings", peer)
            host.dropped(f"vpn_{VpnDrop.BAD_TOPIC}")
        self._unusable = unusable
        peers = configure_guests(roster.peers, self._admitted, self._node.secret)
        peers = self._guests.restrict(peers, self._admitted)
        # A guest that the previous agent served must not stay in the data plane while its rules are replaced.
        nodes = (key for key in node_keys if isinstance(key, bytes))
        self._supervisor.set_peers(peers, live=roster.live, may_keep=nodes if self._guests.filter.is_in_use else None)
        self._routes.update(roster.subnets, self._pods.routes(roster.pods), self._pods.fallback_ranges)
        self.exits.repair()
        if pods_changed:  # publish last, when the data plane already accepts other nodes' pod traffic
            self._publish()
        now = asyncio.get_running_loop().time()
        self._awaited = {key: self._awaited.get(key, now) for key in roster.live}

    def choose_exit(self, name: object) -> dict[str, Any]:
        """Select an exit node (None for none), and return the new exit node state. Raises NetworkError."""
        self.exits.choose(name)
        self._refresh()
        return self.exits.state()

    def state(self) -> dict[str, Any]:
        """Return the report on this node and its peers, in JSON types."""
        supervisor = self._supervisor
        age = asyncio.get_running_loop().time() - supervisor.last_stats_at
        way = "flannel" if self._pods.pods.has_fallback else "unreachable"
        unrouted = dict.fromkeys(map(str, self._pods.pod_nodes().values()), way)
        data_plane = DataPlaneState(supervisor.peers, supervisor.last_stats, age, self._timing, unrouted)
        return report(self._host, self._node, self._admitted, data_plane, self._guests.filter) | self.exits.state()

    def examine(self) -> Iterator[Finding]:
        """Yield the health findings for the running VPN, its exit node and the firewall for WireGuard guests."""
        supervisor = self._supervisor
        now = asyncio.get_running_loop().time()
        condition = Condition(
            report=self.state(),
            is_up=is_up(self._device.name),
            age=now - supervisor.last_stats_at if supervisor.last_stats is not None else None,
            awaited={key: now - since for key, since in self._awaited.items()},
            unanswered=self._dead_peers.unanswered(now),
            drops=self._drops.counted(),
            ends=sum(when > now - DROP_WINDOW for when in supervisor.ends),
            pods_trouble=self._pods.trouble,
            has_fallback=self._pods.pods.has_fallback,
            ip_versions=self._lan.versions,
            without_common_version=keys_without_common_version(self._lan, self._host.published(VPN_TOPIC).values()),
        )
        yield from diagnose(condition)
        yield from self.exits.examine()
        yield from self._guests.filter.examine()
        yield from self._moved_guests.examine()
        yield from self._device.kernel.examine(explained={self.exits.table, self._guests.filter.table, RP_FILTER})


async def _retry_forever(what: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run a background task, and restart it whenever it fails, so that one error cannot freeze the network."""
    while True:
        try:
            await work()
        except Exception:
            _log.exception("the VPN task '%s' failed; retrying in 1 s", what)
        await asyncio.sleep(1)


def _counter(host: NetworkHost) -> Callable[[str, int], None]:
    return lambda drop, count: host.dropped(f"vpn_{drop}", count)
