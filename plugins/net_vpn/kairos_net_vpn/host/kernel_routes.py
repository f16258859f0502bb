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
"""Seconds for which the previous agent's routes stay although no node offers them: an agent that has just started does
not know all peers yet. Raising it sends packets for longer to networks that no peer carries any more."""


class KernelRoutes:
    """Kairos' routes through one interface. The kernel deletes them with it; routes of others are never changed."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._index = 0
        self._previous: set[Prefix] = set()  # made by the previous agent; kept for PREVIOUS_ROUTES_KEPT
        self._keep_until = 0.0

    def update(self, wanted: Mapping[Prefix, Source], pods: Collection[Prefix] = ()) -> dict[Prefix, str]:
        """Add the wanted routes that the kernel lacks, and remove all others of ours; return why a route failed.

        That also repairs the table after the interface was created anew or somebody removed a route. Of the previous
        agent's routes, those within the ranges of `pods` go at once: flannel has other routes there. Costs 20 us for
        each route; does not wait.
        """
        try:
            index = socket.if_nametoindex(self._interface)
        except OSError:  # the interface is gone, and its routes; it is created again with the data plane
            return {}
        if index != self._index:
            self._index, self._previous = index, set(netlink.owned_routes(self._interface))
            self._keep_until = time.monotonic() + PREVIOUS_ROUTES_KEPT
        self._previous = {prefix for prefix in self._previous if not any(is_within(prefix, whole) for whole in pods)}
        kept = self._previous if time.monotonic() < self._keep_until else ()
        return netlink.sync_routes(self._interface, wanted, kept)
