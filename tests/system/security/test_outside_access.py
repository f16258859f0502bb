"""With real nftables: what a neighbor reaches through a node, and the ports that no Service can take.

The address translation imitates kube-proxy and the CNI plugin for host ports.
"""

import asyncio
import json
import signal
import sys
from dataclasses import replace
from ipaddress import ip_network

import pytest

from kairos_core import Inbound
from kairos_core.host.lan_addresses import LanAddress
from kairos_sdk.firewall.rules import OpenCard, PortFilter
from kairos_sdk.firewall.settings import OpenPorts, Policy
from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.k3s.flannel import POD
from kairos_testing.kubernetes.kubectl import eventually

pytestmark = pytest.mark.system

SERVE = """
import selectors, socket, sys
selector = selectors.DefaultSelector()
for port in sys.argv[2:]:
    selector.register(socket.create_server(("::", int(port)), family=socket.AF_INET6, dualstack_ipv6=True), 1)
while True:
    for key, _ in selector.select():
        with key.fileobj.accept()[0] as client:
            client.send(sys.argv[1].encode())
"""
ASK = """
import socket, sys
from concurrent.futures import ThreadPoolExecutor
def ask(target):
    host, _, port = target.rpartition(":")
    try:
        with socket.create_connection((host, int(port)), 2) as server:
            server.settimeout(30)
            return server.recv(100).decode()
    except TimeoutError:
        return "-"
    except ConnectionRefusedError:
        return "refused"
print(*ThreadPoolExecutor(30).map(ask, sys.argv[1:]))
"""
KUBERNETES = """table inet kubernetes {
chain services {
    ip daddr { 10.43.0.7, 10.1.0.2, 198.51.100.9 } tcp dport 5432 dnat ip to 10.42.0.2:8000
    fib daddr type local tcp dport { 5432, 31000, 32000 } dnat ip to 10.42.0.2:8000
    fib daddr type local tcp dport 5432 dnat ip6 to [fd42::2]:8000
    fib daddr type local tcp dport 5433 dnat ip to 10.99.0.2:8000
    fib daddr type local tcp dport 5434 dnat ip to 10.1.0.1:8000
    fib daddr type local tcp dport 5435 meta mark set 0x4000 dnat ip to 172.17.0.2:8000
    fib daddr type local tcp dport 8080 dnat ip to 172.17.0.2:8000
}
chain prerouting { type nat hook prerouting priority dstnat; jump services; }
chain postrouting { type nat hook postrouting priority srcnat; ct status dnat masquerade; }
}"""
CLUSTER = PortFilter(
    interface="kairos0",
    inbound=Inbound(("6443/tcp",), ("10.42.0.0/16", "10.43.0.0/16", "fd42::/56")),
    vpn_networks=("10.1.0.0/24",),
)
LINKS = {"kairos0": "10.1.0", "other-cni": "10.42.0", "cni0": "10.99.0", "docker0": "172.17.0"}
RULES = """
from kairos_core import Inbound
from kairos_sdk.firewall.port_filter import with_interfaces
from kairos_sdk.firewall.rules import PortFilter
cluster = PortFilter(interface="kairos0", inbound=Inbound(("6443/tcp",), ("10.42.0.0/16",)))
print(with_interfaces(cluster).script([], "eth0"))
"""
ROUTED = ("10.42.0.2:8000", "fd42::2:8000", "10.43.0.7:5432", "10.1.0.1:8000", "10.1.0.2:8000", "10.1.0.2:5432")


async def shell(machine, *commands):
    await machine.run("sh", "-ec", "\n".join(commands))


async def serve(machine, name, *ports):
    await machine.start(sys.executable, "-ISc", SERVE, name, *map(str, ports), log=f"serve-{name}")
    await shell(machine, f"until ss -tln | grep -q ':{ports[-1]} '; do sleep 0.05; done")


async def answers(machine, *targets):
    """Return the name of the server that answers at each ADDRESS:PORT, or "refused", or "-" for silence."""
    return (await machine.run(sys.executable, "-ISc", ASK, *targets)).stdout.split()


async def reached(machine, *targets):
    return [
        target
        for target, name in zip(targets, await answers(machine, *targets), strict=True)
        if name not in ("-", "refused")
    ]


@pytest.fixture
async def node(lab):
    machine = await lab.add("node")
    await shell(machine, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
    await shell(machine, "ip address add fd77::1/64 dev eth0 nodad")
    for name, network in LINKS.items():
        await shell(
            machine,
            f"ip netns add {name}; ip link add {name} up type veth peer name eth0 netns {name}",
            f"ip address add {network}.1/24 dev {name}; ip -n {name} address add {network}.2/24 dev eth0",
            f"ip -n {name} link set eth0 up; ip -n {name} route add default via {network}.1",
        )
        await serve(machine.inside(name), name, 8000)
    await shell(
        machine,
        "ip address add fd42::1/64 dev other-cni nodad; ip -n other-cni address add fd42::2/64 dev eth0 nodad",
        "ip -n other-cni route add default via fd42::1",
    )
    await serve(machine, "node", 22, 8000)
    await machine.run("nft", KUBERNETES)
    return machine


@pytest.fixture
async def neighbor(lab, node):
    machine = await lab.add("neighbor")
    await shell(machine, "ip address add fd77::2/64 dev eth0 nodad", "ip route add fd42::/56 via fd77::1")
    networks = ("10.1.0.0/24", "10.42.0.0/16", "10.43.0.0/16", "10.99.0.0/24", "198.51.100.9")
    await shell(machine, *(f"ip route add {each} via {node.ipv4}" for each in networks))
    await serve(machine, "neighbor", 8000)

    async def reaches_all():  # IPv6 needs a moment for its link-local addresses
        await machine.run("ping", "-c1", "-W1", "fd42::2")

    await eventually(reaches_all, 30)
    assert await reached(machine, *ROUTED) == list(ROUTED)
    return machine


def firewall(cluster, node):
    return cluster.script([LanAddress("eth0", node.ipv4)], None)


def private(cluster, node, open_ports=("30990-31010", "7", "53/udp")):
    policy = Policy(closes_kubernetes=False, private=True, open_ports=OpenPorts(private=open_ports))
    return firewall(replace(cluster, policy=policy), node)


@pytest.mark.parametrize("table", [firewall, private])
async def test_a_route_to_the_clusters_networks_leads_nowhere(node, neighbor, table):
    await node.run("nft", table(CLUSTER, node))
    assert await reached(neighbor, *ROUTED) == []
    assert await answers(neighbor, f"{node.ipv4}:22") == ["node"]
    insiders = [node.inside(name) for name in ("kairos0", "cni0", "other-cni")]
    for machine in insiders:  # also the replies from the LAN arrive
        assert len(await reached(machine, "10.43.0.7:5432", "10.1.0.1:8000", f"{neighbor.ipv4}:8000")) == 3
    assert await answers(node.inside("docker0"), "10.1.0.2:8000") == ["kairos0"]

    await node.run("nft", table(replace(CLUSTER, offered_networks=(f"{neighbor.ipv4}/32",)), node))
    balancers = ["10.1.0.2:5432"] if table is firewall else []
    assert await reached(neighbor, *ROUTED) == ["10.1.0.1:8000", "10.1.0.2:8000", *balancers]


async def test_private_closes_all_that_kubernetes_forwards_except_the_open_ports(node, neighbor):
    closed = [*(f"{node.ipv4}:{port}" for port in (5432, 5433, 5434, 5435, 32000)), "fd77::1:5432", "198.51.100.9:5432"]
    kept = [f"{node.ipv4}:{port}" for port in (31000, 8080, 8000)]
    await node.run("nft", firewall(CLUSTER, node))
    assert await reached(neighbor, *closed, *kept) == closed + kept
    await node.run("nft", private(CLUSTER, node))
    assert await reached(neighbor, *closed, *kept) == kept
    assert set(await answers(neighbor, *closed)) == {"refused"}
    assert len(await reached(node.inside("kairos0"), "10.1.0.1:5432", "10.1.0.1:32000")) == 2

    # The next agent loads what nft lists, until it knows its role.
    listed = (await node.run("nft", "list table inet kairos_firewall")).stdout
    node.path("/run/listed").write_text(f"delete table inet kairos_firewall\n{listed}")
    await node.run("nft", "-f", "/run/listed")
    assert await reached(neighbor, *closed, *kept) == kept


async def test_an_open_port_leads_to_no_cluster_ip_and_a_provider_is_no_private_network(node, neighbor):
    await shell(node, "ip address add 100.64.0.1/24 dev eth0")
    await shell(neighbor, "ip address add 100.64.0.2/24 dev eth0")
    ports = ("100.64.0.1:5432", "100.64.0.1:31000", "10.43.0.7:5432")
    cluster = replace(CLUSTER, policy=Policy(closes_kubernetes=False, open_ports=OpenPorts(internet=("5432",))))
    await node.run("nft", cluster.script([LanAddress("eth0", "100.64.0.1")], "eth0"))
    await shell(neighbor, "ip route replace 10.43.0.0/16 via 100.64.0.1")
    assert await answers(neighbor, *ports) == ["other-cni", "-", "-"]
    await node.run("nft", firewall(cluster, node))  # behind a router, these may come from Tailscale
    assert await reached(neighbor, *ports[:2]) == list(ports[:2])


async def test_only_a_card_that_carries_pods_without_a_tunnel_leads_to_them(node, neighbor):
    cluster = replace(CLUSTER, inbound=replace(CLUSTER.inbound, ports=("22/tcp", "8000/tcp")))
    targets = (f"{node.ipv4}:22", f"{node.ipv4}:8000", "10.42.0.2:8000", "fd42::2:8000", "10.1.0.2:8000")
    card = OpenCard(reason="--node-ip", interface="eth0", ports=("22/tcp",))
    await node.run("nft", firewall(replace(cluster, open_cards=(card,)), node))
    assert await answers(neighbor, *targets) == ["node", "refused", "-", "-", "-"]
    await node.run("nft", firewall(replace(cluster, open_cards=(replace(card, routes_pods=True),)), node))
    assert await answers(neighbor, *targets) == ["node", "refused", "other-cni", "other-cni", "-"]


async def test_private_keeps_other_containers_ports_and_replies_through_a_second_subnet_router(node, neighbor):
    await node.run("nft", private(replace(CLUSTER, offered_networks=(f"{neighbor.ipv4}/32",)), node))
    for old, new in (("docker0", "cni-podman0"), ("cni-podman0", "lxcbr0")):
        await shell(node, f"ip link set {old} down; ip link set {old} name {new} up")
        assert await answers(neighbor, f"{node.ipv4}:8080") == ["docker0"]

    # This node does not track the requests, as if they had taken the other router.
    hook = "type filter hook prerouting priority raw"
    await node.run("nft", f"table ip other {{ chain first {{ {hook}; iifname kairos0 notrack; }}; }}")
    assert await answers(node.inside("kairos0"), f"{neighbor.ipv4}:8000") == ["neighbor"]


async def test_a_card_that_gets_its_address_after_the_rules_is_closed_too(node, neighbor):
    await shell(node, "ip link add eth1 link eth0 up type macvlan")
    await node.run("nft", (await node.run(sys.executable, "-c", RULES)).stdout)
    await shell(node, "ip address add 203.0.113.1/24 dev eth1", "sysctl -qw net.ipv4.conf.all.arp_ignore=1")
    await shell(neighbor, "ip address add 203.0.113.2/24 dev eth0", "ip route replace 10.42.0.0/16 via 203.0.113.1")
    assert await answers(neighbor, "203.0.113.1:22", "10.42.0.2:8000") == ["node", "-"]


async def test_a_lan_inside_the_pod_range_stays_reachable(node, neighbor):
    subnet = ip_network(f"{node.ipv4}/24", strict=False)
    cluster = replace(CLUSTER, inbound=Inbound(("6443/tcp",), (str(subnet.supernet(8)),)))
    await node.run("nft", cluster.script([LanAddress("eth0", node.ipv4, subnet)], "eth0"))
    assert await answers(neighbor, f"{node.ipv4}:22") == ["node"]


TAKE = """table ip kubernetes {{
chain services {{ meta l4proto {{ tcp, udp }} th dport {{ 22, 53, 376, 2222, 6443, 7373 }} dnat to {pod}:8000; }}
chain prerouting {{ type nat hook prerouting priority -100; jump services; }}
chain output {{ type nat hook output priority -100; jump services; }}
chain postrouting {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
}}"""
REJECT = "table ip proxy { chain input { type filter hook input priority 0; tcp dport 2222 reject; }; }"
ONLY_IPV6 = "import signal, socket; kept = socket.create_server(('::', 10248), family=socket.AF_INET6); signal.pause()"
RESOLVE = """
import sys, dns.message, dns.query
print(dns.query.udp(dns.message.make_query("node.kairos", "A"), sys.argv[1], 5).answer[0][0])
"""


@pytest.mark.smoke("reserved_ports")
async def test_no_service_takes_a_port_of_the_node_and_the_doctor_finds_one_that_does(lab):
    install_engine(lab, flannel=True)
    node, neighbor = await asyncio.gather(lab.add("node"), lab.add("neighbor"))
    node.path("/etc/ssh/sshd_config.d").mkdir(parents=True, exist_ok=True)
    node.path("/etc/ssh/sshd_config.d/port.conf").write_text("Port 2222\n")
    await shell(node, "ip address add 203.0.113.7/24 dev eth0", "ip tuntap add tailscale0 mode tun")
    await shell(node, "ip address add 100.64.0.7/32 dev tailscale0")
    await shell(neighbor, *(f"ip route add {each} via {node.ipv4}" for each in ("203.0.113.7", "100.64.0.7")))
    await node.start(sys.executable, "-ISc", ONLY_IPV6, log="only-ipv6")
    (agent,) = await launch([node], Network.new(1), dns=True)
    address = (await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 120, "a node"))[0]["me"]["address"]
    await eventually(lambda: node.run("nft", "list", "table", "inet", "kairos_reserved"), 60)
    pod = node.inside(POD)
    pod_address = (await pod.run("hostname", "-I")).stdout.split()[0]
    await asyncio.gather(serve(node, "node", 376, 2222), serve(pod, "pod", 8000))
    await shell(node, "sysctl -qw net.ipv4.conf.all.route_localnet=1", "ip address add 198.51.100.7/32 dev eth0")
    await shell(neighbor, f"ip route add 198.51.100.7 via {node.ipv4}")
    await node.run("nft", TAKE.format(pod=pod_address))

    async def problems():
        findings = json.loads((await node.run("kairos", "doctor", "--json", check=False)).stdout)
        return [each for each in findings if each["check"] == "reserved ports" and each["verdict"] != "ok"]

    assert await answers(node, "127.0.0.1:376", f"{address}:2222") == ["node", "node"]
    lan = (f"{node.ipv4}:2222", f"{node.ipv4}:22", f"{node.ipv4}:53", "198.51.100.7:2222")
    assert await answers(neighbor, *lan) == ["node", "pod", "pod", "pod"]
    assert await answers(neighbor, "203.0.113.7:2222", "100.64.0.7:2222") == ["node", "node"]
    resolved = await eventually(lambda: pod.run(sys.executable, "-c", RESOLVE, address), 60)
    assert resolved.stdout.strip() == address
    assert await problems() == []

    await node.run("nft", REJECT)
    (finding,) = await problems()
    assert finding["message"].endswith("for SSH, is blocked, although a program listens on it")
    assert finding["verdict"] == "note"  # only a firewall blocks 127.0.0.1 too
    await node.run("nft", "flush table ip proxy;", REJECT.replace("tcp", f"ip daddr {address} tcp"))
    (finding,) = await problems()
    assert "change the Service" in finding["remedy"]
    await agent.stop(signal.SIGKILL)
    assert "inet kairos_reserved" in (await node.run("kairos", "uninstall")).stdout
    assert await answers(node, "127.0.0.1:376") == ["pod"]


async def test_without_nft_the_doctor_names_a_port_that_a_pod_has(lab):
    install_engine(lab, flannel=True)
    node = await lab.add("node")
    await shell(node, "sysctl -qw net.ipv4.conf.all.route_localnet=1", 'cp "$(command -v nft)" /run/nft')
    await shell(node, "touch /run/nothing", 'mount --bind /run/nothing "$(command -v nft)"')
    (agent,) = await launch([node], Network.new(1))
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 120, "a node")
    pod = node.inside(POD)
    await serve(pod, "pod", 8000)
    rules = TAKE.format(pod=(await pod.run("hostname", "-I")).stdout.split()[0])
    await node.run("/run/nft", rules.replace("22, 53, 376, 2222, 6443, 7373", "376"))
    done = await node.run("kairos", "doctor", check=False)
    assert done.code == 1
    assert "which this node needs for pushed images, leads to a pod" in done.stdout
    assert "install the package nftables" in done.stdout


@pytest.mark.thorough
async def test_a_stopped_agent_leaves_nothing_in_the_way_of_an_older_agent(lab):
    install_engine(lab)
    node = await lab.add("node")
    (agent,) = await launch([node], Network.new(1), dns=True, apps={"private": True})
    await eventually(lambda: node.run("nft", "list", "table", "inet", "kairos_reserved_vpn"), 120)
    await agent.stop(signal.SIGTERM)
    assert "dport 53 " not in (await node.run("nft", "list", "ruleset")).stdout
