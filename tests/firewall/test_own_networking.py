"""The closed ports and the findings if users choose the nodes' addresses or the pod network."""

from ipaddress import ip_address, ip_network

import pytest

from kairos_app.doctor.native_routing import examine_native_routing
from kairos_core.agent.plan_preview import possible_roles, preview_roles
from kairos_core.config import parse_config
from kairos_core.host.netlink import Route
from kairos_core.registry.registry import load_plugins
from kairos_sdk.firewall.open_cards import with_open_cards
from kairos_sdk.firewall.port_filter import port_filter_of
from kairos_sdk.firewall.rule_checks import examine_bindings
from kairos_testing.agents import Network

LAN = "192.168.1.7"
TUNNELS = {"4789/udp", "6081/udp", "8472/udp"}
CUSTOM_CNI = {
    "k3s": {"args": ["--flannel-backend=none"]},
    "k0s": {"config": {"spec": {"network": {"provider": "custom"}}}},
    "kubeadm": {"pod_network": "none"},
}


def filter_for(engine, settings, firewall=True):
    plugins = load_plugins()
    text = Network.new(2).cloud_config(
        sections={engine: settings}, vpn={"firewall": firewall}, plugins={"engine": engine}
    )
    config = parse_config([("test", text)], plugins.sections())
    return port_filter_of(config, plugins, preview_roles(config, plugins, possible_roles(config, plugins)))


def route(interface, destination, protocol=3):
    return Route(interface, ip_network(destination), gateway=ip_address("10.1.0.2"), protocol=protocol)


@pytest.mark.parametrize("engine", CUSTOM_CNI)
def test_the_usual_tunnel_ports_are_closed_only_for_a_custom_cni(engine):
    assert set(filter_for(engine, CUSTOM_CNI[engine]).ports) >= TUNNELS
    assert "6081/udp" not in filter_for(engine, {}).ports


def test_with_the_firewall_set_to_true_a_node_ip_outside_the_vpn_admits_only_the_users_tunnels():
    ports = filter_for("k3s", {"args": ["--flannel-backend=none", f"--node-ip={LAN}"]})
    assert [set(each.ports) for each in with_open_cards(ports, has_other_nodes=True).open_cards] == [TUNNELS]


@pytest.mark.parametrize(
    ("arguments", "admitted"),
    [
        ([f"--node-ip={LAN}"], {"6443/tcp", "10250/tcp"}),
        (["--flannel-iface=card9"], {"8472/udp"}),
        ([f"--advertise-address={LAN}"], {"6443/tcp"}),
        ([f"--node-external-ip={LAN}", "--flannel-external-ip"], {"8472/udp"}),
        ([f"--node-external-ip={LAN}"], set()),
    ],
)
def test_by_default_a_flag_admits_only_the_ports_that_it_moves(arguments, admitted):
    ports = with_open_cards(filter_for("k3s", {"args": arguments}, None), has_other_nodes=False)
    assert ports.closes_kubernetes
    assert {port for card in ports.open_cards for port in card.ports} == admitted
    assert not any(each.is_public or each.routes_pods for each in ports.open_cards)
    assert not list(examine_bindings(ports))


@pytest.mark.parametrize(
    ("engine", "settings", "named"),
    [
        ("k3s", {"args": [f"--node-ip {LAN},fd00::7"]}, f"--node-ip={LAN}"),
        ("k3s", {"args": ["--flannel-iface=eth0"]}, "--flannel-iface=eth0"),
        ("k3s", {"args": [f"--advertise-address={LAN}"]}, "--advertise-address"),
        ("k3s", {"args": [f"--node-external-ip={LAN}", "--flannel-external-ip"]}, "--node-external-ip"),
        ("k0s", {"args": [f"--kubelet-extra-args=--node-ip={LAN}"]}, "--node-ip"),
        ("k0s", {"config": {"spec": {"api": {"address": LAN}}}}, "spec.api.address"),
        ("kubeadm", {"kubelet_args": [f"--node-ip={LAN}"]}, "--node-ip"),
    ],
)
def test_a_setting_that_leads_out_of_the_vpn_is_named(engine, settings, named):
    [finding] = examine_bindings(filter_for(engine, settings))
    assert named in finding.message


@pytest.mark.parametrize(
    ("engine", "settings"),
    [
        *((engine, {}) for engine in CUSTOM_CNI),
        ("k3s", {"args": ["--node-ip=10.1.0.7", "--flannel-iface=kairos0"]}),
        ("k3s", {"args": [f"--node-external-ip={LAN}"]}),
        ("k3s", {"args": ["--cluster-cidr=10.42.0.0/16,fd42::/56", "--service-cidr=10.43.0.0/16,fd43::/112"]}),
    ],
)
def test_settings_that_stay_in_the_vpn_are_accepted(engine, settings):
    assert not list(examine_bindings(filter_for(engine, settings)))


@pytest.mark.parametrize(("interface", "obstacle"), [("kairos0", "the VPN"), ("eth0", "p2p.vpn.firewall")])
def test_native_routing_is_reported_once_with_what_drops_it(interface, obstacle):
    routes = [route(interface, "10.42.1.0/24"), route(interface, "10.42.2.0/24")]
    [finding] = examine_native_routing(filter_for("k3s", CUSTOM_CNI["k3s"]), routes, ["eth0"])
    assert f"{obstacle} drops" in finding.message


def test_native_routing_is_found_if_the_plugin_has_a_range_of_its_own():
    routes = [route("kairos0", "192.168.9.0/26", protocol=12)]  # from a BGP daemon
    assert list(examine_native_routing(filter_for("k3s", CUSTOM_CNI["k3s"]), routes, []))


def test_routes_that_work_are_not_reported():
    routes = [
        route("eth0", "0.0.0.0/0"),
        route("tunl0", "10.42.1.0/24"),
        route("kairos0", "192.168.50.0/24"),  # through a gateway node
        route("kairos0", "10.42.2.0/24"),
        Route("kairos0", ip_network("10.42.2.0/24")),  # the same, as a subnet route
    ]
    assert not list(examine_native_routing(filter_for("k3s", CUSTOM_CNI["k3s"]), routes, ["eth0"]))
