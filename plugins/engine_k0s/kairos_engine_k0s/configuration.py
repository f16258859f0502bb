"""Builds k0s.yaml, the configuration file of a k0s controller, and reads its ports, storage and networks. No I/O.

Only `spec.api` and `spec.storage` are a node's own. All other parts must be equal on each controller of a cluster, so
they depend only on facts that all controllers know. Source: docs.k0sproject.io, pages configuration,
high-availability, nllb.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Any

from kairos_core import API_PORT, NodePlan, Role
from kairos_core.yaml.verbatim import dump_yaml, load_verbatim
from kairos_engine_k0s.arguments import is_on
from kairos_sdk.service.nested_settings import value_at

METRICS_PORT = 9090
"""The port where kube-router serves its metrics. k0s' default, 8080, is the port of Kairos' own API."""

_HEADER = "# Written by Kairos; changes are overwritten. See the k0s block of its configuration.\n"
_MAPPINGS_OF_TEXT = ("extraArgs", "envVars")


def cluster_config(plan: NodePlan, given: Mapping[str, Any]) -> str:
    """Return the text of k0s.yaml: Kairos' values merged with the user's. It may contain a password."""
    place = plan.attachment
    names = dict.fromkeys(name for name in (place.endpoint, place.node_ip, *plan.tls_names) if name)
    api: dict[str, Any] = {"address": place.node_ip} if place.node_ip else {}
    # Never externalAddress: kube-proxy would then reach the API server through an address that kube-vip brings up,
    # which runs in pods and so needs kube-proxy first.
    api["sans"] = list(names)
    network: dict[str, Any] = {"provider": "kuberouter", "kuberouter": {"metricsPort": METRICS_PORT}}
    if plan.role in (Role.CLUSTER_INIT, Role.HA):
        # Workers find another controller when the one through which they joined is lost.
        network["nodeLocalLoadBalancing"] = {"enabled": True}
    ours = {
        "apiVersion": "k0s.k0sproject.io/v1beta1",
        "kind": "ClusterConfig",
        "metadata": {"name": "k0s"},
        "spec": {"api": api, "storage": _storage(plan), "network": network},
    }
    return _HEADER + dump_yaml(merged(ours, _with_short_booleans(given)))


def _with_short_booleans(value: Any) -> Any:
    """Keep `y` and `n` without quotes. They are booleans to k0s, but Kairos' own parser has read them as text."""
    if isinstance(value, Mapping):
        return {key: each if key in _MAPPINGS_OF_TEXT else _with_short_booleans(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_with_short_booleans(each) for each in value]
    return load_verbatim(value) if value in ("y", "Y", "n", "N") else value


def merged(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two mappings key by key. Any other user value, including a list, replaces Kairos' value."""
    result = dict(ours)
    for key, value in theirs.items():
        known = result.get(key)
        result[key] = merged(known, value) if isinstance(known, Mapping) and isinstance(value, Mapping) else value
    return result


def _storage(plan: NodePlan) -> dict[str, Any]:
    if plan.datastore is not None:
        return {"type": "kine", "kine": {"dataSource": plan.datastore.get_secret_value()}}
    peer = {"etcd": {"peerAddress": plan.attachment.node_ip}} if plan.attachment.node_ip else {}
    return {"type": "etcd", **peer}


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    """A controller's configuration, with k0s' defaults filled in.

    `has_etcd` is true for k0s' own etcd only, and `has_sqlite` for a local file. `provider` is "custom" wherever k0s
    deploys no pod network.
    `routed_ranges` are the pod ranges if kube-router routes them without a tunnel, else empty.
    `has_balancer` is true if the file turns on node-local load balancing, and k0s writes that into the profiles.
    `needs_both_families` is true if kube-router needs an IPv4 and an IPv6 address of each node.
    """

    api_port: int = API_PORT
    join_port: int = 9443
    konnectivity_port: int = 8132
    has_etcd: bool = True
    has_sqlite: bool = False
    api_address: str = ""
    peer_address: str = ""
    provider: str = "kuberouter"
    vxlan_port: int = 4789
    pod_ranges: tuple[str, ...] = ()
    service_ranges: tuple[str, ...] = ()
    routed_ranges: tuple[str, ...] = ()
    has_balancer: bool = False
    needs_both_families: bool = False
    data_source: str = field(default="", repr=False, compare=False)


def spec_of(config: Any, arguments: Sequence[str]) -> Spec:
    """Build a `Spec` from k0s.yaml and the controller's arguments. Invalid values count as unset; k0s reports them."""
    usual = Spec()
    spec = value_at(config, "spec")
    network = value_at(spec, "network")
    storage = value_at(spec, "storage")
    disabled = ",".join(each.partition("=")[2] for each in arguments if each.startswith("--disable-components="))
    named = value_at(network, "provider") or usual.provider
    provider = "custom" if "network-provider" in disabled.split(",") else named
    ipv6 = value_at(network, "dualStack") if value_at(network, "dualStack", "enabled") else None
    pods = parse_ranges((value_at(network, "podCIDR") or "10.244.0.0/16", value_at(ipv6, "IPv6podCIDR")))
    services = parse_ranges((value_at(network, "serviceCIDR") or "10.96.0.0/12", value_at(ipv6, "IPv6serviceCIDR")))
    is_routed = provider == "kuberouter" and value_at(network, "kuberouter", "extraArgs", "overlay-type") != "full"
    is_balanced = value_at(network, "nodeLocalLoadBalancing", "enabled") is True
    follows_file = not is_on(arguments, "enable-dynamic-config") and "worker-config" not in disabled.split(",")
    is_dual_stack = value_at(network, "dualStack", "enabled") is True
    kind = value_at(storage, "type") or ("kine" if is_on(arguments, "single") else "etcd")
    source = str(value_at(storage, "kine", "dataSource") or "sqlite:")
    return Spec(
        api_port=port_of(value_at(spec, "api", "port"), usual.api_port),
        join_port=port_of(value_at(spec, "api", "k0sApiPort"), usual.join_port),
        konnectivity_port=port_of(value_at(spec, "konnectivity", "agentPort"), usual.konnectivity_port),
        has_etcd=kind == "etcd" and not value_at(storage, "etcd", "externalCluster"),
        has_sqlite=kind == "kine" and source.startswith(("sqlite:", "file:")),
        api_address=str(value_at(spec, "api", "address") or ""),
        peer_address=str(value_at(storage, "etcd", "peerAddress") or ""),
        provider=str(provider),
        vxlan_port=port_of(value_at(network, "calico", "vxlanPort"), usual.vxlan_port),
        pod_ranges=pods,
        service_ranges=services,
        routed_ranges=pods if is_routed else (),
        has_balancer=is_balanced and follows_file,
        needs_both_families=is_dual_stack
        and provider == "kuberouter"
        and _routes_both(value_at(network, "kuberouter")),
        data_source=source if "://" in source else "",
    )


def _routes_both(kube_router: Any) -> bool:
    """Return False if the user's flags turn one of kube-router's IP families off."""
    extra = value_at(kube_router, "extraArgs")
    raw = value_at(kube_router, "rawArgs")
    flags = ["--enable-ipv4", "--enable-ipv6"]
    flags += [f"--{name}={value}" for name, value in extra.items()] if isinstance(extra, Mapping) else []
    flags += map(str, raw) if isinstance(raw, list | tuple) else []
    return is_on(flags, "enable-ipv4") and is_on(flags, "enable-ipv6")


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
