"""The ports that k0s needs, and that the firewall closes. Source: docs.k0sproject.io, networking and configuration."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_core import Finding, Inbound
from kairos_engine_k0s.arguments import kubelet_value
from kairos_engine_k0s.configuration import port_of
from kairos_engine_k0s.launch import Launch
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_sdk.service.installed_files import Disk

_OURS = frozenset(("k0s",))
"""The process that may hold the ports; the API server, etcd and the kubelet are its child processes."""

_ETCD_CLIENTS = 2379
"""A port that k0s opens on 127.0.0.1 only."""


def examine_launches(disk: Disk, launches: Sequence[Launch]) -> Finding:
    """Check whether another process uses a port that k0s needs. If k0s is set up here, check only its role's ports."""
    here = [launch for launch in launches if launch.service == disk.installed_service()]
    ports = dict.fromkeys(port for launch in here or launches for port in ports_of(launch))
    return check_ports("Kubernetes ports", tuple(ports), _OURS, disk.root)


def ports_of(launch: Launch) -> Iterator[Port]:
    """Yield the ports that k0s and its child processes are going to listen on."""
    spec = launch.spec
    if launch.is_controller:
        yield Port("tcp", spec.api_port, "the Kubernetes API", "set k0s.config.spec.api.port")
    if launch.is_joinable:
        yield Port("tcp", spec.join_port, "joining controllers", "set k0s.config.spec.api.k0sApiPort")
        yield Port("tcp", spec.konnectivity_port, "konnectivity", "set k0s.config.spec.konnectivity.agentPort")
    if launch.is_controller and spec.has_etcd:
        yield from (Port("tcp", number, "etcd") for number in (_ETCD_CLIENTS, 2380))
    if launch.runs_pods:
        remedy = "set --port=NUMBER in --kubelet-extra-args of its args"
        yield Port("tcp", port_of(kubelet_value(launch.arguments, "port"), 10250), "the kubelet", remedy)


def inbound_of(launch: Launch) -> Inbound:
    """Return the ports that other nodes must reach on this machine, and the networks of pods and services."""
    spec = launch.spec
    ports = [f"{port.number}/tcp" for port in ports_of(launch) if port.number != _ETCD_CLIENTS]
    of_provider = {"kuberouter": "179/tcp", "calico": f"{spec.vxlan_port}/udp"}  # BGP, VXLAN
    if launch.runs_pods and spec.provider in of_provider:
        ports.append(of_provider[spec.provider])
    api = (f"{spec.api_port}/tcp", f"{spec.join_port}/tcp") if launch.is_controller else ()
    bindings = (
        ("--node-ip", kubelet_value(launch.arguments, "node-ip") or ""),
        ("spec.api.address", spec.api_address),
        ("spec.storage.etcd.peerAddress", spec.peer_address),
    )
    ranges = (*spec.pod_ranges, *spec.service_ranges)
    return Inbound(
        tuple(ports),
        ranges,
        api,
        has_custom_cni=spec.provider == "custom",
        bindings=bindings,
        server_port=spec.api_port,
    )
