"""Keeps the kernel's routes into the tunnel up to date, also across a restart of the agent."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from ipaddress import IPv4Address, IPv6Address

from kairos_core import Prefix, netlink
from kairos_core.net.prefixes import is_within
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

type Source = IPv4Address | IPv6Address | None
"""The preferred source address of a route; None lets the kernel choose."""

PREVIOUS_ROUTES_KEPT = 30.0
"""Seconds for which the previous agent's routes are kept even if no node advertises them, because a new agent does not
know all peers yet. A higher value keeps stale routes for longer."""


class KernelRoutes:
    """Kairos' routes through one interface. Routes of other software are never changed."""

    def __init__(self, interface: str, *, kernel: KernelReconciler | None = None) -> None:
        self._interface = interface
        self._kernel = kernel or KernelReconciler()
        self._previous = netlink.owned_routes(interface)  # added by the previous agent
        self._keep_until = time.monotonic() + PREVIOUS_ROUTES_KEPT
        self._declared: Mapping[Prefix, Source] | None = None

    def update(self, wanted: Mapping[Prefix, Source], pods: Collection[Prefix] = ()) -> dict[Prefix, str]:
        """Set the desired routes, and delete Kairos' obsolete ones. Return the error for each route that failed.

        The previous agent's routes within `pods` are removed immediately, because flannel has its own routes there.
        """
        kept = self._previous.items() if time.monotonic() < self._keep_until else ()
        self._previous = {prefix: source for prefix, source in kept if not any(is_within(prefix, p) for p in pods)}
        if (declared := {**self._previous, **wanted}) != self._declared:
            self._declared = declared
            self._kernel.want("routes", DesiredState.of_routes(self._interface, declared))
        return self._kernel.route_failures(self._interface)
