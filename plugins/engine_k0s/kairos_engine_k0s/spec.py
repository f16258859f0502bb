"""The ports, storage and networks in k0s.yaml. No I/O. Source: docs.k0sproject.io, configuration and networking."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Any

from kairos_core import API_PORT
from kairos_engine_k0s.arguments import is_on
from kairos_sdk.service.nested_settings import value_at


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    """A controller's configuration, with k0s' defaults filled in.

    `has_etcd` is true for k0s' own etcd only, and `has_sqlite` for a local file. `provider` is "custom" wherever k0s
    deploys no pod network.
    `routed_ranges` are the pod ranges if kube-router routes them without a tunnel, else empty.
    """

    api_port: int = API_PORT
    join_port: int = 9443
    konnectivity_port: int = 8132
    has_etcd: bool = True
    has_sqlite: bool = False
    peer_address: str = ""
    provider: str = "kuberouter"
    vxlan_port: int = 4789
    pod_ranges: tuple[str, ...] = ()
    service_ranges: tuple[str, ...] = ()
    routed_ranges: tuple[str, ...] = ()


def spec_of(config: Any, arguments: Sequence[str]) -> Spec:
    """Build a `Spec` from k0s.yaml and the controller's arguments. Invalid values count as unset; k0s reports them."""
    usual, spec = Spec(), value_at(config, "spec")
    network, storage = value_at(spec, "network"), value_at(spec, "storage")
    disabled = ",".join(each.partition("=")[2] for each in arguments if each.startswith("--disable-components="))
    named = value_at(network, "provider") or usual.provider
    provider = "custom" if "network-provider" in disabled.split(",") else named
    ipv6 = value_at(network, "dualStack") if value_at(network, "dualStack", "enabled") else None
    pods = parse_ranges((value_at(network, "podCIDR") or "10.244.0.0/16", value_at(ipv6, "IPv6podCIDR")))
    services = parse_ranges((value_at(network, "serviceCIDR") or "10.96.0.0/12", value_at(ipv6, "IPv6serviceCIDR")))
    is_routed = provider == "kuberouter" and value_at(network, "kuberouter", "extraArgs", "overlay-type") != "full"
    kind = value_at(storage, "type") or ("kine" if is_on(arguments, "single") else "etcd")
    source = str(value_at(storage, "kine", "dataSource") or "sqlite:")
    return Spec(
        api_port=port_of(value_at(spec, "api", "port"), usual.api_port),
        join_port=port_of(value_at(spec, "api", "k0sApiPort"), usual.join_port),
        konnectivity_port=port_of(value_at(spec, "konnectivity", "agentPort"), usual.konnectivity_port),
        has_etcd=kind == "etcd" and not value_at(storage, "etcd", "externalCluster"),
        has_sqlite=kind == "kine" and source.startswith(("sqlite:", "file:")),
        peer_address=str(value_at(storage, "etcd", "peerAddress") or ""),
        provider=str(provider),
        vxlan_port=port_of(value_at(network, "calico", "vxlanPort"), usual.vxlan_port),
        pod_ranges=pods,
        service_ranges=services,
        routed_ranges=pods if is_routed else (),
    )


def parse_ranges(values: Iterable[Any]) -> tuple[str, ...]:
    """Return the valid CIDRs among the given values."""
    ranges = []
    for value in values:
        with suppress(ValueError):
            ranges.append(str(ip_network(str(value), strict=False)))
    return tuple(ranges)


def port_of(value: Any, usual: int) -> int:
    """Convert a value to a port number. If the value is not a number, return the default, `usual`."""
    return int(value) if str(value).isdecimal() else usual
