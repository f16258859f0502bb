"""In a cluster with IPv6 pods, k3s gets the IPv6 address of the node's interface too."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv6Address
from pathlib import Path

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_k3s.dual_stack import stable_ipv6
from kairos_engine_k3s.launch import HOME, launch_of

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk

DUAL = ("--cluster-cidr=10.42.0.0/16,fd42::/56", "--service-cidr=10.43.0.0/16,fd43::/112")
VPN = Attachment("kairos0", "10.1.0.7")
MASTER = NodePlan(Role.MASTER, "a", VPN)
WORKER = NodePlan(Role.WORKER, "a", VPN, join=Join("https://10.1.0.1:6443", SecretStr("t")))


@pytest.mark.parametrize("plan", [MASTER, WORKER])
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), "10.1.0.7"),
        (("--cluster-cidr=10.52.0.0/16",), "10.1.0.7"),
        (DUAL, "10.1.0.7,fd00::7"),
        (("--cluster-cidr 10.42.0.0/16", "--cluster-cidr fd42::/56"), "10.1.0.7,fd00::7"),
        (("--cluster-cidr=fd42::/56,10.42.0.0/16",), "fd00::7,10.1.0.7"),
        (("--cluster-cidr=fd42::/56",), "fd00::7"),
    ],
)
def test_the_node_gets_an_address_for_each_ip_family_of_the_pods(
    plan: NodePlan, arguments: tuple[str, ...], expected: str
) -> None:
    launch = launch_of(plan, ServerSettings(args=arguments), AgentSettings(), ipv6="fd00::7")
    assert argument_value(launch.arguments, "node-ip") == expected


def test_an_explicit_node_ip_needs_no_ipv6_address_on_the_interface() -> None:
    launch = launch_of(MASTER, ServerSettings(args=(*DUAL, "--node-ip=10.9.9.9,fd09::9")), AgentSettings())
    assert argument_value(launch.arguments, "node-ip") == "10.9.9.9,fd09::9"


async def test_k3s_does_not_start_if_a_required_ipv6_address_is_missing(tmp_path: Path) -> None:
    engine = K3sEngine(ServerSettings(args=DUAL), root=tmp_path)
    with pytest.raises(EngineError, match=r"no global IPv6 address\. Set p2p\.vpn\.ipv6: true"):
        await engine.apply(MASTER)
    assert not list(tmp_path.iterdir())
    assert "--node-ip=10.1.0.7,<the IPv6 address of kairos0>" in [step.text for step in engine.preview(MASTER).steps]


async def test_k3s_does_not_start_if_flannels_ipv6_tunnel_would_be_too_narrow(tmp_path: Path) -> None:
    (tmp_path / "sys/class/net/kairos0").mkdir(parents=True)
    (tmp_path / "sys/class/net/kairos0/mtu").write_text("1320\n")
    engine = K3sEngine(ServerSettings(args=(*DUAL, "--node-ip=10.1.0.7,fd00::7")), root=tmp_path)
    with pytest.raises(EngineError, match=r"kairos0 has 1320\. Set p2p\.vpn\.mtu: 1350"):
        await engine.apply(MASTER)


def test_only_a_stable_global_ipv6_address_is_chosen_for_the_node(tmp_path: Path) -> None:
    rows = [
        ("fe80::1", "40 20 80 eth0"),
        ("fd00::1", "40 00 01 eth0"),
        ("fd00::2", "40 00 20 eth0"),
        ("fd00::3", "80 00 80 eth0"),
        ("fd00::4", "40 00 80 eth1"),
        ("fd00::5", "40 00 00 eth0"),
        ("fd00::6", "80 00 80 eth2"),
    ]
    (tmp_path / "proc/net").mkdir(parents=True)
    lines = (f"{IPv6Address(address).packed.hex()} 02 {rest}\n" for address, rest in rows)
    (tmp_path / "proc/net/if_inet6").write_text("".join(lines))
    disk = Disk(HOME, tmp_path)
    assert stable_ipv6(disk, "eth0", None) == "fd00::5"
    assert stable_ipv6(disk, "eth2", None) == "fd00::6"
    assert stable_ipv6(disk, "eth2", "fd00::6") is None


@pytest.mark.parametrize(
    ("own", "expected"), [((), "10.1.0.7,fd00::7"), (("--node-ip=10.0.0.9,fd00::9",), "10.0.0.9,fd00::9")]
)
def test_a_worker_without_the_masters_flags_gets_the_pod_networks_from_them(own, expected) -> None:
    plan = replace(WORKER, pod_ranges=("10.42.0.0/16", "fd42::/56"))
    launch = launch_of(plan, ServerSettings(), AgentSettings(args=own), ipv6="fd00::7")
    assert argument_value(launch.arguments, "node-ip") == expected
    assert (launch == launch_of(WORKER, ServerSettings(), AgentSettings(args=own), ipv6="fd00::7")) is bool(own)
