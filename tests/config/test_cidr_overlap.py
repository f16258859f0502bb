"""Warnings about overlapping CIDRs, interface names and node names."""

from ipaddress import ip_network

import pytest
from kairos_engine_k0s.settings import ControllerSettings

from kairos_core.config import Config, parse_config
from kairos_core.config.cidr_overlap import kubernetes_ranges
from kairos_core.config.sections import P2P, Plugins
from kairos_core.settings import SecretStr


def warnings(token: str, vpn: str = "{}", more: str = "") -> str:
    return "\n".join(parse_config([("a.yaml", f"p2p: {{network_token: {token}, vpn: {vpn}}}\n{more}")]).warnings)


@pytest.mark.parametrize(
    ("vpn", "more", "sentence"),
    [
        ("{subnet: 10.42.7.0/24}", "", "p2p.vpn.subnet: 10.42.7.0/24 is inside 10.42.0.0/16, which k3s uses for pods"),
        ("{subnet: 10.0.0.0/8}", "", "p2p.vpn.subnet: 10.0.0.0/8 overlaps 10.43.0.0/16, which k3s uses for services"),
        ("{env: {ADDRESS: 10.42.0.9/24}}", "", "p2p.vpn.env.ADDRESS: 10.42.0.0/24 is inside 10.42.0.0/16"),
        ("{subnet: 127.0.0.0/24}", "", "p2p.vpn.subnet: 127.0.0.0/24 is a loopback or multicast range"),
        ("{subnet: 224.1.0.0/24}", "", "p2p.vpn.subnet: 224.1.0.0/24 is a loopback or multicast range"),
        (
            "{}",
            "kubevip: {eip: 10.43.0.7}",
            "kubevip.eip: 10.43.0.7 is inside 10.43.0.0/16, which k3s uses for services",
        ),
        (
            "{}",
            "k3s: {args: [--cluster-cidr, 10.1.0.0/16]}",
            "10.1.0.0/24 is inside 10.1.0.0/16, which k3s uses for pods",
        ),
        (
            "{}",
            "kubevip: {eip: 'fd00::7'}\nk3s: {args: ['--service-cidr=10.96.0.0/16,fd00::/112']}",
            "kubevip.eip: fd00::7 is inside fd00::/112",
        ),
    ],
)
def test_an_overlapping_or_unusable_range_gives_a_warning(token: str, vpn: str, more: str, sentence: str) -> None:
    assert sentence in warnings(token, vpn, more)


@pytest.mark.parametrize(
    ("vpn", "more"),
    [
        ("{}", ""),
        ("{subnet: 10.42.7.0/24, create: false}", ""),
        ("{subnet: 10.42.7.0/24}", "k3s: {args: [--cluster-cidr=10.200.0.0/16]}"),
        ("{}", "kubevip: {eip: 10.43.0.7, enable: false}"),
        ("{}", "k3s: {args: [--cluster-cidr=what]}"),
    ],
)
def test_address_ranges_that_do_not_overlap_give_no_warning(token: str, vpn: str, more: str) -> None:
    assert "10." not in warnings(token, vpn, more)


def test_overlaps_with_k0s_are_checked_against_the_k0s_cidrs() -> None:
    def clashes(*networks: str, **said: str) -> list[str]:
        config = Config(
            p2p=P2P(network_token=SecretStr("x"), plugins=Plugins(engine="k0s")),
            settings={"k0s": ControllerSettings(config={"spec": {"network": said}})},
        )
        ranges = kubernetes_ranges(config)
        return [clash for text in networks for each in ranges if (clash := each.clash(ip_network(text)))]

    assert clashes("10.244.1.0/24", "10.100.0.0/24", "10.42.1.0/24") == [
        "is inside 10.244.0.0/16, which k0s uses for pods",
        "is inside 10.96.0.0/12, which k0s uses for services",
    ]
    assert clashes("10.244.1.0/24", podCIDR="10.50.0.0/16") == []


@pytest.mark.parametrize(
    ("more", "place"),
    [
        ("k3s: {args: [--flannel-iface=edgevpn0]}", "k3s.args"),
        ("k3s-agent: {args: ['--flannel-iface edgevpn0']}", "k3s-agent.args"),
        ("kubevip: {eip: 192.168.1.9, interface: edgevpn0}", "kubevip.interface"),
    ],
)
def test_using_the_edgevpn_interface_name_gives_a_warning(token: str, more: str, place: str) -> None:
    said = f"{place}: edgevpn0 is EdgeVPN's interface name, but this VPN uses kairos0"
    assert said in warnings(token, more=more)
    assert "edgevpn0" not in warnings(token, "{interface: edgevpn0}", more)


@pytest.mark.parametrize(
    ("more", "is_warned"),
    [
        ("k3s: {args: [--node-name=rpi_1]}", True),
        ("k3s-agent: {args: [--node-name, pi-]}", True),
        (f"k3s: {{args: ['--node-name {'a' * 254}']}}", True),
        ("k3s: {args: ['--node-name \"Pi-1.example\" --node-label=a_b=c']}", False),
    ],
)
def test_an_invalid_kubernetes_node_name_gives_a_warning(token: str, more: str, is_warned: bool) -> None:
    assert ("is not a valid Kubernetes node name" in warnings(token, more=more)) is is_warned


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("--disable=treafik", "traefik"),
        ("--disable, 'servicelb,Traefik'", "traefik"),
        ("--disable=metric-server", "metrics-server"),
        ("--disable=network-policy", "--disable-network-policy"),
        ("'--disable=traefik,servicelb', --disable-network-policy, --disable=my-app, --disable=traefik-config", ""),
    ],
)
def test_a_misspelt_component_of_k3s_gives_a_warning(token: str, arguments: str, advice: str) -> None:
    found = warnings(token, more=f"k3s: {{args: [{arguments}]}}")
    assert found.partition("Did you mean ")[2].partition("?")[0] == advice
