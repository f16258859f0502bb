"""Writes subnet routes and pod routes into the kernel's table, and logs each change and each rejected route."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from kairos_core import PeerId, Prefix
from kairos_net_vpn.host.kernel_routes import KernelRoutes
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.overlay.subnets import SubnetAssignment
from kairos_sdk.overlay.topology import Ip

_log = logging.getLogger(__name__)


class Routes:
    """This node's kernel routes into the tunnel. Each change is logged only once."""

    def __init__(self, interface: str, *, kernel: KernelReconciler | None = None) -> None:
        self.wanted: Mapping[Prefix, Ip | None] = {}
        """The routes, each with its source address; None lets the kernel choose."""
        self._ranges: frozenset[Prefix] = frozenset()
        self._kernel = KernelRoutes(interface, kernel=kernel)
        self._carriers: dict[Prefix, PeerId] = {}
        self._refused: dict[tuple[PeerId, Prefix], str] = {}

    def update(self, subnets: SubnetAssignment, pods: Mapping[Prefix, Ip | None], ranges: frozenset[Prefix]) -> None:
        """Update the kernel routes to peers' subnets and pods. `ranges` lists the pod ranges that flannel also routes.

        The kernel's table is written only when a route changed.
        """
        carriers = {prefix: peer for peer, prefixes in subnets.routes.items() for prefix in prefixes}
        for prefix, peer in carriers.items():
            if self._carriers.get(prefix) != peer:
                _log.info("the subnet %s is reached through peer %s", prefix, peer)
        for prefix in self._carriers.keys() - carriers.keys():
            _log.info("the subnet %s is no longer reached through the VPN", prefix)
        for (peer, prefix), reason in subnets.refused.items():
            if self._refused.get((peer, prefix)) != reason:
                _log.info("the route %s of peer %s is not accepted: %s", prefix, peer, reason)
        self._carriers = carriers
        self._refused = subnets.refused
        self.wanted = {**dict.fromkeys(subnets.prefixes), **pods}
        self._ranges = ranges
        self.repair()

    def repair(self) -> None:
        """Pass the desired routes to the background task that keeps them in the kernel."""
        self._kernel.update(self.wanted, self._ranges)
