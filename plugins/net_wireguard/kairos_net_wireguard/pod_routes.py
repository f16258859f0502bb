"""Decides which pod networks this node publishes, and when it routes packets for other nodes' pods into the VPN.

With a fallback (flannel's tunnel) the routes come after a delay and are withdrawn on trouble. Without one they come at
once and stay.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Mapping, Set
from typing import Any

from kairos_core import NetworkHost, is_lan_interface
from kairos_net_wireguard.entries import read_prefixes
from kairos_net_wireguard.host import FLANNEL, Lan, loosen_reverse_path
from kairos_net_wireguard.pods import PodPrefixes
from kairos_net_wireguard.prefixes import Prefix, Source

ROUTE_DELAY = 3.0
"""Seconds between publishing this node's pod networks and routing pods' packets into the interface. Until a peer has
read the ledger entry it drops packets from this node's pods, so flannel's tunnel carries them."""

_log = logging.getLogger(__name__)


class OwnPods:
    """This node's pod networks, as Kubernetes gave them. Until the host names them, those published before hold."""

    def __init__(self, host: NetworkHost, interface: str, published: Mapping[str, Any]) -> None:
        self._host, self._interface = host, interface
        self._routes_from = 0.0
        self.trouble = ""
        """What is wrong with routing pods through the VPN; empty when nothing is."""
        self.prefixes = _read(published.get("pods"))

    def routes(self, assigned: Set[Prefix], lan: Lan) -> Mapping[Prefix, Source]:
        """Return the routes to other nodes' pods that the kernel should have now, each with its source address.

        The source is the one that flannel's route gives: the address of its VXLAN device, which is the first of this
        node's pod network. Without that device the kernel chooses.
        """
        if time.monotonic() < self._routes_from:
            return {}
        held = {network[0] for network, interface in lan.networks.items() if interface.startswith(FLANNEL)}
        sources = {own.version: own[0] for own in self.prefixes.own if own[0] in held}
        return {prefix: sources.get(prefix.version) for prefix in assigned}

    def refresh(self, lan: Lan) -> None:
        """Read this node's pod networks from the host."""
        found = self._found()
        trouble = next(self._troubles(found, lan), "") if found.own else ""
        if trouble and found.has_fallback:
            found, trouble = PodPrefixes(), f"pods are left to flannel, which is slower: {trouble}"
        if trouble and trouble != self.trouble:
            _log.warning("%s", trouble)
        self.trouble = trouble
        if found != self.prefixes:
            self.prefixes, self._routes_from = found, time.monotonic() + (ROUTE_DELAY if found.has_fallback else 0)

    def _found(self) -> PodPrefixes:
        networks = self._host.pods
        if networks is None or not (networks.own or networks.has_fallback):
            return self.prefixes
        if networks.interface != self._interface:
            return PodPrefixes()
        own, ranges = tuple(read_prefixes(networks.own)), tuple(read_prefixes(networks.ranges))
        return PodPrefixes(own, ranges, has_fallback=networks.has_fallback)

    def _troubles(self, pods: PodPrefixes, lan: Lan) -> Iterator[str]:
        for network, interface in lan.networks.items():
            if is_lan_interface(interface) and any(_overlap(network, each) for each in pods.ranges):
                yield f"the pod range overlaps {network} of {interface}"
        if pods.has_fallback and (strict := loosen_reverse_path(self._interface)):  # one path needs no loose filter
            yield f"net.ipv4.conf.{strict}.rp_filter is 1 and cannot be set here. Set it to 2"


def _read(published: object) -> PodPrefixes:
    match published:
        case {"own": [*own], "ranges": [*ranges], **rest}:
            prefixes = (tuple(read_prefixes(tuple(map(str, texts)))) for texts in (own, ranges))
            return PodPrefixes(*prefixes, has_fallback=rest.get("fallback") is not False)
    return PodPrefixes()


def _overlap(one: Prefix, other: Prefix) -> bool:
    return one.version == other.version and one.overlaps(other)
