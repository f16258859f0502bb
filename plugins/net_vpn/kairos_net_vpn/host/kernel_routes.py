"""Keeps the kernel's routes into the tunnel up to date, also across a restart of the agent."""

from __future__ import annotations

import socket
import time
from collections.abc import Collection, Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import TypeAlias

from kairos_core import Prefix, is_within, netlink

Source: TypeAlias = IPv4Address | IPv6Address | None
"""The preferred source address of a route; None lets the kernel choose."""

PREVIOUS_ROUTES_KEPT = 30.0
"""Seconds for which the previous agent's routes are kept even if no node advertises them, because a new agent does not
know all peers yet. A higher value keeps stale routes for longer."""


class KernelRoutes:
    """Kairos' routes through one interface. Routes of other software are never changed."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._index = 0
        self._previous: set[Prefix] = set()  # added by the previous agent; kept for PREVIOUS_ROUTES_KEPT
        self._keep_until = 0.0

    def update(self, wanted: Mapping[Prefix, Source], pods: Collection[Prefix] = ()) -> dict[Prefix, str]:
        """Add missing kernel routes and delete Kairos' obsolete ones. Return the error for each route that failed.

        This also restores routes that were deleted, or lost with the interface. The previous agent's routes within
        `pods` are removed immediately, because flannel has its own routes there.
        """
        try:
            index = socket.if_nametoindex(self._interface)
        except OSError:  # the interface and its routes are gone; it is recreated with the data plane
            return {}
        if index != self._index:
            self._index, self._previous = index, set(netlink.owned_routes(self._interface))
            self._keep_until = time.monotonic() + PREVIOUS_ROUTES_KEPT
        self._previous = {prefix for prefix in self._previous if not any(is_within(prefix, whole) for whole in pods)}
        kept = self._previous if time.monotonic() < self._keep_until else ()
        return netlink.sync_routes(self._interface, wanted, kept)
