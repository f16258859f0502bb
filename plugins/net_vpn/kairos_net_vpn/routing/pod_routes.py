"""Decides which pod networks this node publishes, and when it routes packets for other nodes' pods into the VPN.

With a fallback (flannel's tunnel) the routes come after a delay and are withdrawn on trouble. Without one they come at
once and stay.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Iterator, Mapping

from kairos_core import NetworkHost, PeerId, is_lan_interface
from kairos_net_vpn.host import reverse_path
from kairos_net_vpn.host.lan import ConnectedNetwork
from kairos_net_vpn.host.prefixes import Prefix
from kairos_net_vpn.routing.flannel import Ip, read_pod_nodes, read_sources
from kairos_net_vpn.routing.pods import PodAssignment, PodPrefixes, halves, parse_pod_prefixes, read_prefixes

ROUTE_DELAY = 3.0
"""Seconds between publishing this node's pod networks and routing pods' packets into the VPN. Until a peer has read the
ledger entry it drops packets from this node's pods, so flannel's tunnel carries them. Raising it leaves them with
flannel for longer at first."""
FLANNEL_INTERVAL = 1.0
"""Seconds between two readings of flannel's tables, which cost 5 us for each node. Raising it lets a node claim for
longer the pods of another node that publishes none."""
PEERS_TOPIC = "peers"
"""The ledger topic in which each node names its cluster (`network_id`)."""

_log = logging.getLogger(__name__)


class PodRoutes:
    """This node's pod networks, as Kubernetes gave them. Until the host names them, those published before hold."""

    def __init__(self, host: NetworkHost, interface: str, topic: str) -> None:
        published = host.published(topic).get(host.identity.peer_id, {})
        self.pods = parse_pod_prefixes(published.get("pods", {})) or PodPrefixes()
        self._ranges = frozenset(self.pods.ranges)
        self._host, self._interface = host, interface
        self._routes_from = 0.0
        self._nodes: Mapping[Ip, Ip] = {}
        self._read_at = -FLANNEL_INTERVAL
        self.trouble = ""
        """What is wrong with routing pods through the VPN; empty when nothing is."""

    @property
    def fallback_ranges(self) -> frozenset[Prefix]:
        """The current and former pod ranges in which a route can be removed at once, because flannel has another."""
        return self._ranges if self.pods.has_fallback else frozenset()

    def refresh(self, networks: Iterable[ConnectedNetwork]) -> bool:
        """Read this node's pod networks from the host; say whether they changed. `networks` are this machine's."""
        found = self._found()
        trouble = next(_troubles(found, networks, self._interface), "") if found.own else ""
        if trouble and found.has_fallback:
            found, trouble = PodPrefixes(), f"pods are left to flannel, which is slower: {trouble}"
        if trouble and trouble != self.trouble:
            _log.warning("%s", trouble)
        self.trouble = trouble
        if found == self.pods:
            return False
        self.pods, self._routes_from = found, time.monotonic() + (ROUTE_DELAY if found.has_fallback else 0)
        self._ranges |= frozenset(found.ranges)
        return True

    def routes(self, assignment: PodAssignment) -> Mapping[Prefix, Ip | None]:
        """Return the routes into the tunnel that the kernel should have for other nodes' pods, with their sources."""
        routes = halves(assignment.prefixes) if time.monotonic() >= self._routes_from else frozenset()
        sources = read_sources(self.pods.own) if routes and self.pods.has_fallback else {}
        return {prefix: sources.get(prefix.version) for prefix in routes}

    def pod_nodes(self) -> Mapping[Ip, Ip]:
        """Return each node's address by the first address of its pod network, as Kubernetes currently routes it."""
        if not self.pods.own:
            return {}
        if time.monotonic() >= self._read_at + FLANNEL_INTERVAL:
            self._nodes, self._read_at = read_pod_nodes(self._interface), time.monotonic()
        return self._nodes

    def other_clusters(self) -> frozenset[PeerId]:
        """Return the nodes of this VPN that belong to other Kubernetes clusters."""
        if not self.pods.own:
            return frozenset()
        clusters = {peer: entry.get("network_id") for peer, entry in self._host.published(PEERS_TOPIC).items()}
        ours = clusters.get(self._host.identity.peer_id)
        return frozenset(peer for peer, cluster in clusters.items() if cluster != ours)

    def _found(self) -> PodPrefixes:
        networks = self._host.pods
        if networks is None or not (networks.own or networks.has_fallback):
            return self.pods
        if networks.interface != self._interface:
            return PodPrefixes()
        own, ranges = tuple(read_prefixes(networks.own)), tuple(read_prefixes(networks.ranges))
        return PodPrefixes(own, ranges, has_fallback=networks.has_fallback)


def _troubles(pods: PodPrefixes, networks: Iterable[ConnectedNetwork], tunnel: str) -> Iterator[str]:
    for network in networks:
        if is_lan_interface(network.interface) and any(_overlap(network.prefix, each) for each in pods.ranges):
            yield f"the pod range overlaps {network}"
    if pods.has_fallback and (strict := reverse_path.loosen(tunnel)):  # with only one path, a strict filter is harmless
        yield f"net.ipv4.conf.{strict}.rp_filter is 1 and cannot be set here. Set it to 2"


def _overlap(one: Prefix, other: Prefix) -> bool:
    return one.version == other.version and one.overlaps(other)
