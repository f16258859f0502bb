"""Detects overlaps of the VPN subnet or the elastic IP with the pod and service CIDRs of Kubernetes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from kairos_core.config.sections import CloudConfig, Config
from kairos_core.model import AddressRange

type Network = IPv4Network | IPv6Network


@dataclass(frozen=True, slots=True)
class KubernetesRange:
    """The pod CIDR or the service CIDR of Kubernetes.

    `who` says whether pods or services use it. `way_out` is the setting that changes it.
    """

    engine: str
    who: str
    network: Network
    way_out: str

    def clash(self, network: Network) -> str:
        """Describe how another network overlaps this one; return "" if it does not."""
        if network.version != self.network.version or not network.overlaps(self.network):
            return ""
        how = "is inside" if network.prefixlen >= self.network.prefixlen else "overlaps"
        return f"{how} {self.network}, which {self.engine} uses for {self.who}"


_K3S = (("pods", "cluster-cidr", "10.42.0.0/16"), ("services", "service-cidr", "10.43.0.0/16"))
"""For each CIDR of k3s: its purpose, its flag and its default. Source: docs.k3s.io, cli/server."""


def overlap_warnings(config: CloudConfig) -> Iterator[str]:
    """Yield a warning for each configured network that is unusable, or overlaps a pod or service CIDR."""
    taken = kubernetes_ranges(config)
    for name, network in _ours(config):
        if network.is_loopback or network.is_multicast:
            yield f"{name}: {_shown(network)} is a loopback or multicast range. Use one such as 10.1.0.0/24."
        for other in taken:
            if clash := other.clash(network):
                yield (
                    f"{name}: {_shown(network)} {clash}, so packets will be misrouted. Change it, or change that CIDR "
                    f"with {other.way_out}."
                )


def kubernetes_ranges(config: CloudConfig) -> tuple[KubernetesRange, ...]:
    """Return the pod and service CIDRs according to this node's configuration.

    The core reads the `k3s` block itself. Other engines list their CIDRs in the `address_ranges` property of their
    settings, which only a full `Config` contains.
    """
    engine = config.p2p.plugins.engine if config.p2p is not None else None
    if engine is None or engine == "k3s":
        found = ((who, f"--{flag} in k3s.args", _given(config, flag, default)) for who, flag, default in _K3S)
        return tuple(KubernetesRange("k3s", who, network, way) for who, way, networks in found for network in networks)
    settings = config.settings.get(engine) if isinstance(config, Config) else None
    ranges: Sequence[AddressRange] = getattr(settings, "address_ranges", ())
    return tuple(
        KubernetesRange(engine, each.purpose, network, each.setting)
        for each in ranges
        for network in _networks(each.networks.split(","))
    )


def has_ipv6_pods(config: CloudConfig) -> bool:
    """Return True if this node's configuration has an IPv6 range for pods."""
    return any(each.who == "pods" and each.network.version == 6 for each in kubernetes_ranges(config))


def _ours(config: CloudConfig) -> Iterator[tuple[str, Network]]:
    if config.p2p is not None and config.p2p.vpn.create:
        address = config.p2p.vpn.env.get("ADDRESS", "")
        networks = _networks([address]) if address else [config.p2p.vpn.subnet]
        yield from (("p2p.vpn.env.ADDRESS" if address else "p2p.vpn.subnet", network) for network in networks)
    if config.kubevip.enabled and config.kubevip.eip is not None:
        yield from (("kubevip.eip", ip_network(ip_address(text))) for text in config.kubevip.eip.split(","))


def _given(config: CloudConfig, flag: str, default: str) -> list[Network]:
    """Return the CIDRs that a flag in `k3s.args` sets, or the flag's default if it is absent."""
    found = re.findall(rf"--{flag}[= ]+[\"']?([0-9a-fA-F.:/,]{{1,200}})", " ".join(config.k3s.args))
    return _networks(found[-1].split(",") if found else [default])


def _networks(texts: Sequence[str]) -> list[Network]:
    """Parse CIDR strings and skip the invalid ones, which another check reports."""
    found: list[Network] = []
    for text in texts:
        try:
            found.append(ip_network(text.strip(), strict=False))
        except ValueError:
            continue
    return found


def _shown(network: Network) -> str:
    return str(network.network_address if network.num_addresses == 1 else network)
