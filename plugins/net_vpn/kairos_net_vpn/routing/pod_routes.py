"""Builds the routes to other nodes' pod networks, using the tables that flannel has written into the kernel."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from functools import partial

from kairos_core import NetworkHost, Prefix
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_net_vpn.routing.flannel import read_pod_nodes
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.overlay.forwarding import read_sources, want_loose_reverse_path
from kairos_sdk.overlay.local_pods import LocalPods
from kairos_sdk.overlay.pods import PodAssignment, halves
from kairos_sdk.overlay.topology import Ip

FLANNEL_INTERVAL = 1.0
"""Seconds between reads of flannel's tables, which cost 5 us per node. For up to this long, a node can falsely claim
the pod network of a node that publishes none."""


class PodRoutes(LocalPods):
    """This node's pod networks, and its routes to the pod networks of other nodes."""

    def __init__(
        self, host: NetworkHost, interface: str, topic: str, *, kernel: KernelReconciler | None = None
    ) -> None:
        super().__init__(host, interface, partial(want_loose_reverse_path, kernel or KernelReconciler()), topic)
        self._ranges = frozenset(self.pods.ranges)
        self._nodes: Mapping[Ip, Ip] = {}
        self._read_at = -FLANNEL_INTERVAL

    @property
    def fallback_ranges(self) -> frozenset[Prefix]:
        """Return the current and former pod CIDRs that flannel also routes. Kairos' routes to these are optional."""
        return self._ranges if self.pods.has_fallback else frozenset()

    def refresh(self, networks: Iterable[ConnectedNetwork]) -> bool:
        has_changed = super().refresh(networks)
        self._ranges |= frozenset(self.pods.ranges)
        return has_changed

    def routes(self, assignment: PodAssignment) -> Mapping[Prefix, Ip | None]:
        """Return the desired kernel routes to other nodes' pods through the tunnel, each with its source address."""
        routes = halves(assignment.prefixes) if self.may_route else frozenset()
        sources = read_sources(self.pods.own) if routes and self.pods.has_fallback else {}
        return {prefix: sources.get(prefix.version) for prefix in routes}

    def pod_nodes(self) -> Mapping[Ip, Ip]:
        """Map the first address of each pod network to the address of the node that Kubernetes routes it to."""
        if not self.pods.own:
            return {}
        if time.monotonic() >= self._read_at + FLANNEL_INTERVAL:
            self._nodes = read_pod_nodes(self._interface)
            self._read_at = time.monotonic()
        return self._nodes
