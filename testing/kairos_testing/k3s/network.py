"""A node's network: the cluster's ranges, the order of the node's addresses, and flannel's settings.

A worker gets the ranges and flannel's backend from a server, and only when it starts. Source: k3s-io/k3s,
pkg/agent/config/config.go (get), pkg/agent/run.go (run) and pkg/agent/flannel/setup.go.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.pair import write_private

FROM_SERVER = ("cluster-cidr", "service-cidr", "flannel-backend")
"""The settings of a server that a worker of the fake uses."""

_IPV4_RANGES = {"cluster-cidr": "10.42.0.0/16", "service-cidr": "10.43.0.0/16"}
_IPV6_RANGES = {"cluster-cidr": "fd00:42::/56", "service-cidr": "fd00:43::/112"}
_SAME_VERSION = "must share the same IP version (IPv4, IPv6 or dual-stack)"


def ranges(options: Options, flag: str) -> list[str]:
    """Return the value of `cluster-cidr` or `service-cidr`. The default has the family of the first --node-ip."""
    defaults = _IPV6_RANGES if _is_ipv6_first(options.values("node-ip")) else _IPV4_RANGES
    return options.values(flag) or [defaults[flag]]


def node_addresses(options: Options) -> list[str]:
    """Return the addresses of --node-ip, first the one in the family of the first range of pods."""
    is_ipv6 = _is_ipv6_first(ranges(options, "cluster-cidr"))
    return sorted(options.values("node-ip"), key=lambda address: (":" in address) != is_ipv6)


def kubelet_loopback(options: Options) -> str:
    """Return the address of the kubelet's health port, in the family of the node's first address."""
    return "::1" if _is_ipv6_first(node_addresses(options)) else "127.0.0.1"


def server_loopback(options: Options) -> str:
    """Return a server's loopback address, in the family of the first range of Services."""
    return "::1" if _is_ipv6_first(ranges(options, "service-cidr")) else "127.0.0.1"


def bracketed(address: str) -> str:
    """Return an address as the host of a URL."""
    return f"[{address}]" if ":" in address else address


def check_network(options: Options) -> None:
    """Raise Fatal if the ranges and the node's addresses differ in their families, or flannel lacks its interface."""
    pods = ranges(options, "cluster-cidr")
    services = ranges(options, "service-cidr")
    addresses = node_addresses(options)
    if _families(pods) != _families(services) or _is_ipv6_first(pods) != _is_ipv6_first(services):
        raise Fatal(f"Error: cluster-cidr: {_listed(pods)} and service-cidr: {_listed(services)}, {_SAME_VERSION}")
    if addresses and not _families(pods) <= _families(addresses):
        raise Fatal(f"Error: cluster-cidr: {_listed(pods)} and node-ip: {_listed(addresses)}, {_SAME_VERSION}")
    interface = options.value("flannel-iface")
    if interface and options.value("flannel-backend") != "none" and not Path("/sys/class/net", interface).exists():
        raise Fatal(f"Error: unable to find interface {interface}: route ip+net: no such network interface")


def write_flannel_settings(options: Options, data: Path) -> None:
    """Write `agent/etc/flannel/net-conf.json`, which shows the ranges and the backend that this node runs with."""
    backend = options.value("flannel-backend", "vxlan")
    if backend == "none" or options.value("flannel-conf"):
        return
    pods = ranges(options, "cluster-cidr")
    ipv4 = [each for each in pods if ":" not in each]
    ipv6 = [each for each in pods if ":" in each]
    settings = {
        "Network": (*ipv4, "0.0.0.0/0")[0],
        "EnableIPv6": bool(ipv6),
        "EnableIPv4": bool(ipv4),
        "IPv6Network": (*ipv6, "::/0")[0],
        "Backend": {"Type": backend.removesuffix("-native")},
    }
    write_private(data / "agent/etc/flannel/net-conf.json", json.dumps(settings), 0o644)


def _is_ipv6_first(addresses: Sequence[str]) -> bool:
    return bool(addresses) and ":" in addresses[0]


def _families(addresses: Sequence[str]) -> set[int]:
    return {6 if ":" in each else 4 for each in addresses}


def _listed(addresses: Sequence[str]) -> str:
    return f"[{' '.join(addresses)}]"
