"""Finds address ranges that overlap: VPN or elastic IP with the pods and services of Kubernetes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TypeAlias

from kairos_core.config.sections import CloudConfig, Config
from kairos_core.model import AddressRange

Network: TypeAlias = IPv4Network | IPv6Network


@dataclass(frozen=True, slots=True)
class Taken:
    """A network from which Kubernetes gives addresses to pods or services, and the setting that moves it."""

    engine: str
    who: str
    network: Network
    way_out: str

    def clash(self, network: Network) -> str:
        """Say how another network overlaps with this one; "" where it does not."""
        if network.version != self.network.version or not network.overlaps(self.network):
            return ""
        how = "lies in" if network.prefixlen >= self.network.prefixlen else "overlaps"
        return f"{how} {self.network}, which {self.engine} gives to {self.who}"


_K3S = (("pods", "cluster-cidr", "10.42.0.0/16"), ("services", "service-cidr", "10.43.0.0/16"))
"""The users of addresses, the flag for their network, and its default. Source: docs.k3s.io, cli/server."""


def shared_ranges(config: CloudConfig) -> Iterator[str]:
    """Yield a warning for each network of the configuration that overlaps with one of Kubernetes."""
    taken = kubernetes_ranges(config)
    for name, network in _ours(config):
        if network.is_loopback or network.is_multicast:
            yield f"{name}: {_shown(network)} is no range for machines. Take one such as 10.1.0.0/24."
        for other in taken:
            if clash := other.clash(network):
                yield (
                    f"{name}: {_shown(network)} {clash}, so packets go astray. Take another, or move theirs with "
                    f"{other.way_out}."
                )


def kubernetes_ranges(config: CloudConfig) -> tuple[Taken, ...]:
    """Return the networks of pods and services, as far as the configuration of this machine tells.

    The core reads the block `k3s` itself. Any other engine lists its ranges in `address_ranges`, a property of the
    settings of the section with the engine's name; these are known of a whole `Config` only.
    """
    engine = config.p2p.plugins.engine if config.p2p is not None else None
    if engine is None or engine == "k3s":
        found = ((who, f"--{flag} in k3s.args", _given(config, flag, usual)) for who, flag, usual in _K3S)
        return tuple(Taken("k3s", who, network, way) for who, way, networks in found for network in networks)
    settings = config.settings.get(engine) if isinstance(config, Config) else None
    ranges: Sequence[AddressRange] = getattr(settings, "address_ranges", ())
    return tuple(
        Taken(engine, each.purpose, network, each.setting)
        for each in ranges
        for network in _networks(each.networks.split(","))
    )


def _ours(config: CloudConfig) -> Iterator[tuple[str, Network]]:
    if config.p2p is not None and config.p2p.vpn.create:
        address = config.p2p.vpn.env.get("ADDRESS", "")
        networks = _networks([address]) if address else [config.p2p.vpn.subnet]
        yield from (("p2p.vpn.env.ADDRESS" if address else "p2p.vpn.subnet", network) for network in networks)
    if config.kubevip.enabled and config.kubevip.eip is not None:
        yield from (("kubevip.eip", ip_network(ip_address(text))) for text in config.kubevip.eip.split(","))


def _given(config: CloudConfig, flag: str, usual: str) -> list[Network]:
    """Return the networks in the arguments of k3s, else the default one."""
    found = re.findall(rf"--{flag}[= ]+[\"']?([0-9a-fA-F.:/,]{{1,200}})", " ".join(config.k3s.args))
    return _networks(found[-1].split(",") if found else [usual])


def _networks(texts: Sequence[str]) -> list[Network]:
    """Return the texts that are networks; faults in the others are reported elsewhere."""
    found: list[Network] = []
    for text in texts:
        try:
            found.append(ip_network(text.strip(), strict=False))
        except ValueError:
            continue
    return found


def _shown(network: Network) -> str:
    return str(network.network_address if network.num_addresses == 1 else network)
