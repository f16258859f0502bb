"""The setting `p2p.open_ports`: its values, the plan of `kairos apply`, and the form that the last release takes."""

import pytest
from kairos_fleet.apply.layers import Layer, Selector, decode_content, encode_content, format_file
from kairos_fleet.cli.apply_exposure import describe_exposure

from kairos_app.doctor.partial_config import SettingText
from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_sdk.firewall.settings import OpenPorts, Policy, Reach
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.served_ports import ServedPort, served_hosts, served_ports
from kairos_testing.agents import Network
from kairos_testing.kubernetes.ingress import ingress_object
from tests.kubernetes.without_tls import api_server

SERVED = [
    ServedPort("443/tcp", "the Service kube-system/traefik", is_web=True),
    ServedPort("30443/tcp", "the Service kube-system/traefik", is_web=True),
    ServedPort("5432/tcp", "the Service default/db"),
]


def policy_of(*texts):
    documents = [("file", text) for text in (Network.new(1).cloud_config(), *texts)]
    config = parse_config(documents, load_plugins().sections())
    assert not config.warnings
    return Policy.of(config)


def plan(before, after):
    return list(describe_exposure(before, after, SERVED, ["blog.example.org"], "node-1"))


def test_a_port_is_tcp_unless_it_names_a_protocol_and_each_list_only_widens():
    policy = policy_of(
        "p2p: {open_ports: {internet: [443, 53/UDP], private: [6443, 8000-8100]}, apps: {private: true}}"
    )
    ports = ("443/tcp", "443/udp", "53/udp", "53/tcp", "8100/tcp")
    assert [policy.reach(each) for each in ports] == [
        Reach.INTERNET,
        Reach.VPN,
        Reach.INTERNET,
        Reach.VPN,
        Reach.PRIVATE,
    ]
    assert [policy.reach(each, is_of_kubernetes=True) for each in ("6443/tcp", "10250/tcp")] == [
        Reach.PRIVATE,
        Reach.VPN,
    ]
    assert Policy(private=False, open_ports=OpenPorts(private=("80",))).reach("80/tcp") is Reach.INTERNET


@pytest.mark.parametrize("value", ["443", "[0]", "[65536]", "[https]", "[80/icmp]", "[true]", "[90-80]", "['1 }']"])
def test_a_value_that_is_no_list_of_ports_is_refused(value):
    with pytest.raises(ConfigError, match=r"p2p\.open_ports\.internet.* (list of ports|is not a port)"):
        policy_of(f"p2p: {{open_ports: {{internet: {value}}}}}")


def test_the_applied_setting_is_stored_outside_the_p2p_block_and_adds_to_the_machines_own():
    values = {("p2p", "open_ports", "internet"): SettingText("[443]", "[443]")}
    layer = Layer(Selector(), values, ("p2p.open_ports.private", "p2p.dns"))
    assert decode_content(Selector(), encode_content(layer)) == layer
    assert b'"p2p", "open_ports"' not in encode_content(layer)
    assert "p2p:" not in format_file(values)
    assert policy_of("p2p: {open_ports: {internet: [80]}}", format_file(values)).open_ports.internet == ("80", "443")


def test_the_plan_lists_what_a_change_opens_and_closes():
    site = Policy(open_ports=OpenPorts(internet=("443",)))
    blog = ["  the Service kube-system/traefik, at 443/tcp", "  blog.example.org"]
    assert plan(Policy(), site) == ["Reachable from the internet, on node-1:", *blog]
    assert plan(site, Policy(open_ports=OpenPorts(private=("6443",)))) == [
        "Reachable from private networks, on node-1:",
        "  Kubernetes' API, at 6443/tcp",
        "No longer reachable from the internet, on node-1:",
        *blog,
    ]
    assert "  blog.example.org" in plan(Policy(), Policy(open_ports=OpenPorts(internet=("30000-32767",))))
    assert "  the Service default/db, at 5432/tcp" in plan(site, Policy(private=False))
    assert "  the kubelet, at 10250/tcp" in plan(Policy(), Policy(closes_kubernetes=False))


async def test_the_served_ports_and_hosts_are_read_from_kubernetes(tmp_path):
    def named(kind, name, **spec):
        return {"apiVersion": "v1", "kind": kind, "metadata": {"namespace": "default", "name": name}, "spec": spec}

    with api_server(tmp_path) as kubeconfig:
        client = KubernetesClient(kubeconfig, "user")
        for item in (
            named("Service", "dns", type="LoadBalancer", ports=[{"port": 53, "protocol": "UDP", "nodePort": 30053}]),
            named("Service", "inner", type="ClusterIP", ports=[{"port": 80}]),
            named("Service", "web", type="NodePort", ports=[{"port": 80, "nodePort": 30080}]),
            named("Pod", "game", containers=[{"name": "game", "ports": [{"containerPort": 1, "hostPort": 25565}]}]),
            ingress_object("blog", "blog.example.org"),
            ingress_object("all", ""),
        ):
            await client.create(item)
        assert sorted(await served_ports(client)) == [
            ("25565/tcp", "the pod default/game", False),
            ("30053/udp", "the Service default/dns", False),
            ("30080/tcp", "the Service default/web", True),
            ("53/udp", "the Service default/dns", False),
        ]
        assert await served_hosts(client) == ["blog.example.org", "the Ingress default/all (any host)"]
