"""Decides which pod networks this node publishes, and when it routes other nodes' pod networks into the VPN.

With flannel's tunnel as a fallback, the routes are added after a delay and removed if there is a problem. Without a
fallback they are added immediately and stay.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator

from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.interfaces import NetworkHost
from kairos_core.model import PeerId
from kairos_core.net.prefixes import ConnectedNetwork, read_prefixes
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.overlay.pods import NO_PODS, PodPrefixes, parse_pod_prefixes

ROUTE_DELAY = 3.0
"""Seconds between publishing this node's pod networks and routing pod traffic into the VPN. A peer drops packets from
this node's pods until it has read the entry, so flannel's tunnel carries them meanwhile."""

_log = logging.getLogger(__name__)


class LocalPods:
    """Tracks this node's pod networks. Until Kubernetes reports them, the node's ledger entry provides them.

    `loosen` sets loose reverse path filtering for a tunnel interface, and returns the interface where that failed.
    """

    def __init__(self, host: NetworkHost, interface: str, loosen: Callable[[str], str], topic: str = VPN_TOPIC) -> None:
        self._host = host
        self._interface = interface
        self._loosen = loosen
        self._routes_from = 0.0
        self.pods = parse_pod_prefixes(host.published(topic).get(host.identity.peer_id, {}).get("pods", {})) or NO_PODS
        self.trouble = ""
        """The problem with routing pod traffic through the VPN; empty if there is none."""

    @property
    def may_route(self) -> bool:
        """True if pod traffic may be routed into the VPN: ROUTE_DELAY has passed since the pod networks changed."""
        return time.monotonic() >= self._routes_from

    def refresh(self, networks: Iterable[ConnectedNetwork]) -> bool:
        """Reread the pod networks and return True if they changed. `networks` are this machine's connected networks."""
        found = self._reported()
        problem = next(self._problems(found, networks), "") if found.own else ""
        if problem and found.has_fallback:
            found = NO_PODS
            problem = f"pod traffic falls back to flannel, which is slower: {problem}"
        if problem and problem != self.trouble:
            _log.warning("%s", problem)
        self.trouble = problem
        if found == self.pods:
            return False
        self.pods = found
        self._routes_from = time.monotonic() + (ROUTE_DELAY if found.has_fallback else 0)
        return True

    def other_clusters(self) -> frozenset[PeerId]:
        """Return the nodes of this VPN that belong to other Kubernetes clusters."""
        if not self.pods.own:
            return frozenset()
        clusters = {peer: entry.get("network_id") for peer, entry in self._host.published("peers").items()}
        ours = clusters.get(self._host.identity.peer_id)
        return frozenset(peer for peer, cluster in clusters.items() if cluster != ours)

    def _reported(self) -> PodPrefixes:
        networks = self._host.pods
        if networks is None or not (networks.own or networks.has_fallback):
            return self.pods
        if networks.interface != self._interface:
            return NO_PODS
        own = tuple(read_prefixes(networks.own))
        ranges = tuple(read_prefixes(networks.ranges))
        return PodPrefixes(own, ranges, has_fallback=networks.has_fallback)

    def _problems(self, pods: PodPrefixes, networks: Iterable[ConnectedNetwork]) -> Iterator[str]:
        for network in networks:
            if any(map(network.overlaps, pods.ranges)) and is_lan_interface(network.interface):
                yield f"the pod range overlaps {network}"
        if pods.has_fallback and (strict := self._loosen(self._interface)):  # with one path, strict is harmless
            yield f"net.ipv4.conf.{strict}.rp_filter is 1 and cannot be set here. Set it to 2"
