"""Conflicts between a machine's networks and its configuration are reported before Kubernetes starts."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import ip_interface

import pytest

from kairos_app.doctor.network_conflicts import HostNetworks, examine_host_networks, read_host_networks
from kairos_core.config import parse_config
from kairos_core.crypto.token import format_token, new_token
from kairos_core.host.netlink import InterfaceAddress
from kairos_core.model import Finding, Severity
from kairos_core.registry.registry import load_plugins

TOKEN = format_token(new_token(lambda alphabet: alphabet[0]))
Found = Callable[..., list[Finding]]


@pytest.fixture(scope="module")
def found() -> Found:
    """Return a function that checks a configuration on a machine with the given addresses on eth0, eth1, …"""
    plugins = load_plugins()

    def examine(addresses: str, text: str = "", *, p2p: str = "", may_be_master=True, **machine) -> list[Finding]:
        document = f"p2p: {{network_token: {TOKEN}{p2p}}}\n{text}"
        config = parse_config([("a.yaml", document)], plugins.sections())
        cards = [InterfaceAddress(f"eth{place}", ip_interface(each)) for place, each in enumerate(addresses.split())]
        cards += [
            InterfaceAddress("lo", ip_interface("127.0.0.1/8")),
            InterfaceAddress("cni0", ip_interface("10.42.0.1/24")),
        ]
        return list(examine_host_networks(config, plugins, HostNetworks(cards, **machine), may_be_master=may_be_master))

    return examine


DUAL_STACK = "k3s: {args: ['--cluster-cidr=10.42.0.0/16,fd42::/56', '--service-cidr=10.43.0.0/16,fd43::/112'%s]}"


@pytest.mark.parametrize(
    ("versions", "text", "said"),
    [
        ({6}, "", "this machine has only IPv6, and the pods have only IPv4"),
        ({6}, DUAL_STACK % "", "the pods' IPv6 range fd42::/56 is private"),
        ({4}, "k3s: {args: ['--cluster-cidr=fd42::/56']}", "this machine has only IPv4, and the pods have only IPv6"),
        ({6}, DUAL_STACK % ", --flannel-ipv6-masq", ""),
        ({4}, DUAL_STACK % "", ""),
        ({4, 6}, "", ""),
        (set(), "", ""),
    ],
)
def test_pods_that_cannot_use_the_machines_only_ip_version_are_reported(
    found: Found, versions: set[int], text: str, said: str
) -> None:
    findings = found("3ffe::1/64", text, versions=frozenset(versions))
    assert [said in each.message for each in findings] == [True] * bool(said)


def test_a_site_without_internet_is_not_told_that_its_pods_lack_ipv6(found: Found) -> None:
    assert found("192.168.1.7/24 fd00::7/64", versions=frozenset({6})) == []


def test_dual_stack_needs_ipv6_in_the_kernel_and_room_in_the_vpn(found: Found) -> None:
    def codes(text: str, **options: object) -> list[str]:
        return [each.code for each in found("192.168.1.7/24", text, **options)]

    assert codes(DUAL_STACK % "", allows_ipv6=False) == ["ipv6-disabled"]
    assert codes(DUAL_STACK % "", p2p=", vpn: {mtu: 1349}") == ["mtu-too-small-for-ipv6"]
    assert codes(DUAL_STACK % "", p2p=", vpn: {mtu: 1350}") == []
    assert codes(DUAL_STACK % ", --flannel-backend=host-gw", p2p=", vpn: {mtu: 1280}") == []
    assert codes("", p2p=", vpn: {mtu: 1280}", allows_ipv6=False) == []


@pytest.mark.parametrize(
    ("addresses", "text", "said"),
    [
        ("10.42.1.7/24", "", "the LAN 10.42.1.0/24 of eth0 is inside 10.42.0.0/16, which k3s uses for pods"),
        (
            "192.168.1.7/24 10.43.0.7/16",
            "",
            "the LAN 10.43.0.0/16 of eth1 is inside 10.43.0.0/16, which k3s uses for serv",
        ),
        (
            "10.50.0.7/24",
            "k3s: {args: [--cluster-cidr=10.50.0.0/16]}",
            "of eth0 is inside 10.50.0.0/16, which k3s uses",
        ),
        (
            "10.0.2.15/24 192.168.56.11/24",
            "kubevip: {eip: 192.168.99.5}",
            "192.168.99.5 is outside this machine's subnets (10.0.2.0/24 of eth0, 192.168.56.0/24 of eth1), so ARP",
        ),
        ("192.168.1.7/24", "kubevip: {eip: '192.168.1.9,fd00::9'}", "the elastic IP fd00::9 is outside"),
        (
            "192.168.1.7/24",
            "k3s: {args: [--node-ip=192.168.1.8]}",
            "--node-ip=192.168.1.8 is not an address of this machine",
        ),
    ],
)
def test_a_network_conflict_is_reported_as_an_error(addresses: str, text: str, said: str, found: Found) -> None:
    [finding] = found(addresses, text)
    assert finding.verdict is Severity.WRONG
    assert said in finding.message
    assert finding.remedy


@pytest.mark.parametrize(
    ("addresses", "text"),
    [
        ("192.168.1.7/24 fd00::7/64", "kubevip: {eip: '192.168.1.9,fd00::9'}"),
        ("10.42.1.7/24", "k3s: {args: [--cluster-cidr 10.50.0.0/16]}"),
        ("192.168.1.7/24", "kubevip: {eip: 10.9.9.9, config: {enableBGP: true, bgpConfig: {as: 65001}}}"),
        ("192.168.1.7/24", "kubevip: {eip: 10.9.9.9, enable: false}"),
        ("192.168.1.7/24", "k3s: {args: [--node-ip=192.168.1.7]}"),
    ],
)
def test_a_configuration_without_conflicts_gives_no_finding(addresses: str, text: str, found: Found) -> None:
    assert found(addresses, text) == []


def test_only_a_master_must_be_in_the_subnet_of_the_elastic_ip(found: Found) -> None:
    assert found("192.168.1.7/24", "kubevip: {eip: 10.9.9.9}", p2p=", role: worker") == []


def test_an_elected_worker_may_be_outside_the_subnet_of_the_elastic_ip_if_it_uses_the_vpn(found: Found) -> None:
    assert found("192.168.1.7/24", "kubevip: {eip: 10.9.9.9}", may_be_master=False) == []
    [finding] = found("192.168.1.7/24", "kubevip: {eip: 10.9.9.9}", p2p=", vpn: {use: false}", may_be_master=False)
    assert finding.code == "elastic-ip-outside"


def test_no_network_conflict_is_reported_on_a_machine_without_kubernetes(found: Found) -> None:
    assert found("10.42.1.7/24", p2p=", role: none") == []


def test_the_networks_of_the_real_machine_can_be_read() -> None:
    assert ip_interface("127.0.0.1/8") in [each.own for each in read_host_networks().cards]
