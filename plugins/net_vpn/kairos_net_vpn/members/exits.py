"""Advertises this node as an exit node, or routes its traffic through another exit node. The choice is saved.

For the data plane, an exit node is a peer with a default route, like the node in `env.ROUTER`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from kairos_core import Finding, NetworkError, NetworkHost, PeerId, Severity, VpnSettings, netlink
from kairos_core.model import Command, FindingKind, Remedy
from kairos_core.net.vpn_settings import DEFAULT_ROUTES
from kairos_net_vpn.host import exit_rules, masquerade
from kairos_net_vpn.host.socket_marks import mark_sockets
from kairos_net_vpn.members.admin_requests import ThisNode, names_of
from kairos_net_vpn.members.node_lookup import find_node
from kairos_sdk.host.files import replacing
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState
from kairos_sdk.overlay.entries import VPN_TOPIC, parse_entry
from kairos_sdk.overlay.topology import RoutePolicy

CHOICE_FILE = "vpn-exit"
"""A symlink in the state directory whose target is the exit node's peer id. A symlink is written atomically."""

OFFER_FILE = "vpn-exit-offered"
"""Exists while this node masquerades, so that the next agent can clean up after one that was killed."""

_CHECK = "exit node"
_INTERNET = IPv4Address("203.0.113.1")  # only for a route lookup; nothing is sent to it (RFC 5737)

_EXIT_NOT_OFFERED = FindingKind("exit-not-offered", is_per_machine=True)
_EXIT_UNUSABLE = FindingKind("exit-unusable", is_per_machine=True)
_EXIT_NOT_ROUTED = FindingKind("exit-not-routed", is_per_machine=True)
_EXIT_BYPASSED = FindingKind("exit-bypassed", is_per_machine=True)


def remove_leftovers(state_directory: Path) -> None:
    """Delete the routing rules of an agent that was killed while it used an exit node."""
    if (state_directory / CHOICE_FILE).is_symlink():
        exit_rules.remove()


class Exits:
    """Configures this node to be an exit node, or to send its internet traffic through another exit node.

    `is_offered` is True while this node masquerades traffic for other nodes.
    """

    def __init__(
        self, host: NetworkHost, settings: VpnSettings, node: ThisNode, *, kernel: KernelReconciler | None = None
    ) -> None:
        self._kernel = kernel or KernelReconciler()
        self.table = masquerade.table_name(settings.interface)
        self._host = host
        self._settings = settings
        self._node = node
        self._file = host.state_directory / CHOICE_FILE
        self._offered = host.state_directory / OFFER_FILE
        self._chosen: PeerId | None = None
        self.is_offered = self._is_routed = False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Apply the exit node settings while the context is open, and restore the routing on exit.

        This node becomes an exit node if it is configured as one. The saved choice of exit node is loaded.
        """
        with suppress(OSError, ValueError):
            self._chosen = PeerId.parse(str(self._file.readlink()))
        try:
            if self._settings.exit_node:
                with suppress(OSError):  # a full disk must not stop the VPN
                    self._offered.touch(0o600)
                self._kernel.want("masquerade", DesiredState(tables={self.table: masquerade.commands(self._settings)}))
                await self._kernel.load_tables()  # a failure is not fatal: the cluster still needs the VPN
                self.start_offering()
            elif self._offered.exists():
                await self._withdraw()
            yield
        finally:
            self._unroute()
            if self._settings.exit_node:
                await self._withdraw()

    async def _withdraw(self) -> None:
        self._kernel.want("masquerade", DesiredState())
        await self._kernel.load_tables()
        await masquerade.disable(self._settings)  # also a table of the previous agent
        with suppress(OSError):
            self._offered.unlink()

    def choose(self, name: object) -> None:
        """Select the exit node by name, VPN address or peer id; pass None to use no exit node. Raises NetworkError."""
        peer = None if name is None else find_node(self._host, str(name), self._host.leases(self._node.pool))
        if peer is not None and (fault := self._fault(peer)):
            raise NetworkError(f"{self._name(peer)!a} {fault}. To list the exit nodes, run: kairos vpn exit")
        try:
            self._save(peer)
        except OSError as error:
            raise NetworkError(f"cannot write {self._file}: {error.strerror}. Nothing was changed") from None
        self._chosen = peer
        if peer is None:
            self._unroute()
        self.repair()
        if failure := self._route_error:
            self.choose(None)
            raise NetworkError(f"{failure}. An exit node needs a kernel with policy routing")

    def repair(self) -> None:
        """Set the desired routing rules for the selected exit node. A background task keeps them in the kernel.

        After a start, wait until the exit node is reachable: finding it may require DNS or time synchronization.
        """
        if self._chosen is None or self._is_routed or self._fault(self._chosen):
            return
        node = self._node
        self._is_routed = True
        mark_sockets()
        self._kernel.want("exit", exit_rules.desired_state(node.interface, node.address, has_ipv6=node.ula is not None))

    def start_offering(self) -> bool:
        """Start acting as an exit node once its NAT rules are loaded. Return True if this call made the change."""
        if self.is_offered or not self._kernel.has_table(self.table):
            return False
        self._kernel.want("exit forwarding", DesiredState(forwarded=DEFAULT_ROUTES[:1]))
        self.is_offered = True
        return True

    @property
    def _route_error(self) -> str:
        for change, reason in self._kernel.failures.items():
            piece = change.piece
            if isinstance(piece, netlink.Rule) or (
                isinstance(piece, netlink.Route) and piece.table == exit_rules.TABLE
            ):
                return f"cannot {change} for the exit node: {reason}"
        return ""

    def policy(self, configured: RoutePolicy) -> RoutePolicy:
        """Return the policy for accepting routes. A selected exit node replaces the default router `env.ROUTER`."""
        if self._chosen is None:
            return configured
        leases = self._host.leases(self._node.pool)
        own_ip = self._host.published(VPN_TOPIC).get(self._chosen, {}).get("address")  # its other leases are guests'
        own = (address for address, peer in leases.items() if peer == self._chosen and str(address) == own_ip)
        return replace(configured, router=next(own, None))

    def state(self) -> dict[str, Any]:
        """Return the names of the selected exit node and of all available exit nodes."""
        offers = [peer for peer, entry in self._host.published(VPN_TOPIC).items() if entry.get("exit") is True]
        names = names_of(self._host) if offers else {}
        return {
            "exit": self._name(self._chosen) if self._chosen else None,
            "exit_nodes": sorted(
                names.get(peer) or str(peer) for peer in offers if peer != self._host.identity.peer_id
            ),
        }

    def examine(self) -> Iterator[Finding]:
        """Yield health findings about this node's role as an exit node, and about the exit node that it uses."""
        if reason := self._kernel.table_failures.get(self.table):
            yield Finding(
                _CHECK,
                Severity.WRONG,
                f"this node cannot act as an exit node: {reason}",
                "install nftables",
                kind=_EXIT_NOT_OFFERED,
            )
        if self._chosen is None:
            return
        name = ascii(self._name(self._chosen))
        if fault := self._fault(self._chosen):
            effect = "has no internet access" if self._is_routed else "accesses the internet directly"
            yield Finding(
                _CHECK,
                Severity.WRONG,
                f"this machine {effect}: {name} {fault}",
                Command("kairos vpn exit off"),
                kind=_EXIT_UNUSABLE,
            )
        elif self._route_error:
            yield Finding(
                _CHECK, Severity.WRONG, self._route_error, Command("kairos vpn exit off"), kind=_EXIT_NOT_ROUTED
            )
        elif self._is_routed:
            route = netlink.route_to(_INTERNET)
            if route is not None and route.interface == self._node.interface:
                yield Finding(_CHECK, Severity.OK, f"this machine reaches the internet through the exit node {name}")
            else:
                way = f"leaves through {route.interface}" if route else "has no route"
                remedy = Remedy(
                    "stop the other VPN, or delete the rule or route that comes first: see ",
                    Command("ip rule"),
                    " and ",
                    Command("ip route"),
                )
                yield Finding(
                    _CHECK,
                    Severity.WRONG,
                    f"internet traffic does not use the exit node {name}: the traffic {way}",
                    remedy,
                    kind=_EXIT_BYPASSED,
                )

    def _unroute(self) -> None:
        self._kernel.want("exit", DesiredState())
        self._is_routed = False

    def _save(self, peer: PeerId | None) -> None:
        if peer is None:
            self._file.unlink(missing_ok=True)
            return
        with replacing(self._file, is_durable=False) as draft:  # the event loop must not wait for the disk
            draft.symlink_to(str(peer))

    def _fault(self, peer: PeerId) -> str:
        """Return why a node cannot be used as the exit node now; an empty string if it can."""
        if peer == self._host.identity.peer_id:
            return "is this machine"
        value = self._host.published(VPN_TOPIC).get(peer, {})
        entry = parse_entry(value)
        is_alive = any(link.peer == peer and link.alive for link in self._host.links())
        if entry is None or entry.port is None or not is_alive:
            return "does not answer"
        if value.get("exit") is not True:
            return "is not an exit node; set p2p.vpn.exit_node: true in its configuration"
        route = str(DEFAULT_ROUTES[0])
        return "" if route in entry.routes else f"has no signed approval for the route {route}"

    def _name(self, peer: PeerId) -> str:
        return names_of(self._host).get(peer, "")[:80] or str(peer)
