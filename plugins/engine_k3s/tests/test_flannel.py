"""Reading pod networks from flannel's files, and when the user's flags take precedence."""

from __future__ import annotations

import json
from pathlib import Path
from types import MappingProxyType

import pytest
from kairos_engine_k3s.flannel import BACKEND, SUBNETS, parse_subnets, pod_networks
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME, Launch

from kairos_core import PodNetworks
from kairos_sdk.service.installed_files import Disk

SUBNET_ENV = "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.1.1/24\nFLANNEL_MTU=1370\nFLANNEL_IPMASQ=true\n"
FOUND = PodNetworks("kairos0", ("10.42.1.0/24",), ("10.42.0.0/16",))


def reported(root: Path, *arguments: str, backend: str = "", subnet_env: str = SUBNET_ENV) -> PodNetworks | None:
    for name, text in ((SUBNETS, subnet_env), (f"{DATA_DIRECTORY}/{BACKEND}", backend)):
        file = root / name.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        if text:
            file.write_text(text)
    launch = Launch("k3s", ("server", "--flannel-iface=kairos0", *arguments), MappingProxyType({}))
    return pod_networks(Disk(HOME, root), launch)


def test_pod_networks_of_both_ip_families_are_parsed() -> None:
    both = SUBNET_ENV + "FLANNEL_IPV6_NETWORK=fd42::/56\nFLANNEL_IPV6_SUBNET=fd42:0:0:1::1/64\n"
    assert parse_subnets(both, "kairos0") == PodNetworks(
        "kairos0", ("10.42.1.0/24", "fd42:0:0:1::/64"), ("10.42.0.0/16", "fd42::/56")
    )


@pytest.mark.parametrize(
    "text",
    [
        "nonsense",
        "FLANNEL_NETWORK=10.42.0.0/16",
        "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.43.1.1/24",
        "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.0.1/16",
        "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=fd42::1/64",
    ],
)
def test_a_subnet_that_is_not_part_of_the_pod_range_is_ignored(text: str) -> None:
    assert parse_subnets(text, "kairos0") == PodNetworks()


def test_pod_networks_are_unknown_before_flannel_starts(tmp_path: Path) -> None:
    assert reported(tmp_path, subnet_env="") is None
    assert reported(tmp_path) == FOUND


@pytest.mark.parametrize("backend", ["vxlan", "host-gw"])
def test_the_vpn_may_route_pod_traffic_with_vxlan_or_host_gw_backends(tmp_path: Path, backend: str) -> None:
    assert reported(tmp_path, backend=json.dumps({"Backend": {"Type": backend}})) == FOUND


@pytest.mark.parametrize(
    "argument",
    [
        *(f"--flannel-backend={name}" for name in ("vxlan", "wireguard-native", "none", "ipsec", "tailscale")),
        *("--no-flannel", "--flannel-external-ip", "--disable-agent"),
    ],
)
def test_explicit_flannel_flags_disable_pod_routing_by_the_vpn(tmp_path: Path, argument: str) -> None:
    assert reported(tmp_path, argument) == PodNetworks()


def test_an_explicit_host_gw_backend_allows_pod_routing_by_the_vpn(tmp_path: Path) -> None:
    assert reported(tmp_path, "--flannel-backend=host-gw") == FOUND


def test_a_worker_reads_the_flannel_backend_from_the_file_that_k3s_writes(tmp_path: Path) -> None:
    assert reported(tmp_path, backend='{"Backend": {"Type": "wireguard"}}') == PodNetworks()


def test_pod_networks_are_reported_with_the_flannel_interface(tmp_path: Path) -> None:
    found = reported(tmp_path, "--flannel-iface=eth0")
    assert found is not None
    assert found.interface == "eth0"
