"""Pods of a real Kubernetes reach each other over IPv6 through the VPN.

The kubeadm plugin has no dual stack, so the test is the user's own pod network: the CNI plugins bridge and host-local,
and a VXLAN device as flannel makes it for IPv6. test_unusual_k3s.py runs k3s' flannel.
"""

import asyncio
import json
from itertools import permutations

import pytest

from kairos_core.net.vpn_settings import IPV6_PODS_MTU
from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes import Kubectl, Workload, fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.internet import run_all
from tests.system.real_cluster import TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

LAN_MTU = 1400  # smaller than the VPN's largest packet
POD_MTU = IPV6_PODS_MTU - 50  # as flannel sets it
TUNNEL = "pods-v6"


async def vpn_address(machine):
    """Raises LabError until the VPN's interface has its IPv6 address."""
    shown = await machine.run("sh", "-c", "ip -6 -brief address show kairos0 scope global | grep -o 'fd[0-9a-f:]*'")
    return shown.stdout.strip()


async def install_pod_network(machine, other):
    own, theirs = machine.link.host, other.link.host
    await run_all(
        machine,
        "sysctl -qw net.ipv6.conf.all.forwarding=1",
        f"ip link add {TUNNEL} address 02:00:00:00:06:0{own} type vxlan id 1 dev kairos0 dstport 8472 nolearning "
        f"local {await vpn_address(machine)}",
        f"ip address add fd42:0:0:{own}::/128 dev {TUNNEL} nodad",
        f"ip link set {TUNNEL} up",
        f"ip neighbour add fd42:0:0:{theirs}:: lladdr 02:00:00:00:06:0{theirs} dev {TUNNEL} nud permanent",
        f"bridge fdb add 02:00:00:00:06:0{theirs} dev {TUNNEL} dst {await vpn_address(other)}",
        f"ip route add fd42:0:0:{theirs}::/64 via fd42:0:0:{theirs}:: dev {TUNNEL} onlink",
        "mkdir -p /etc/cni/net.d",
    )
    ranges = [[{"subnet": f"10.244.{own}.0/24"}], [{"subnet": f"fd42:0:0:{own}::/64"}]]
    bridge = {"type": "bridge", "isDefaultGateway": True, "mtu": POD_MTU}
    bridge["ipam"] = {"type": "host-local", "ranges": ranges}
    config = {"cniVersion": "1.0.0", "name": "own", "plugins": [bridge]}
    machine.path("/etc/cni/net.d/10-own.conflist").write_text(json.dumps(config))


def received_through_vpn(machine):
    return int(machine.path("/sys/class/net/kairos0/statistics/rx_bytes").read_text())


async def test_pods_on_two_nodes_exchange_large_ipv6_packets_through_the_vpn(forks):
    distribution = await asyncio.to_thread(fetch_kubernetes)
    sections = distribution.sections(elects=False)
    sections["kubeadm"]["pod_network"] = "none"
    async with Lab(2, forks=forks, containers=True) as lab, logs_on_failure(lab):
        master, worker = lab.machines
        await asyncio.gather(*map(distribution.install, lab.machines))
        network = Network.new(2)
        settings = {"plugins": {"engine": "kubeadm"}, "vpn": {"mtu": IPV6_PODS_MTU, "firewall": True}}
        agents = []
        for machine, role in ((master, "master"), (worker, "worker")):
            await machine.run("ip", "link", "set", "eth0", "mtu", str(LAN_MTU))
            agents += await launch([machine], network, sections=sections, role=role, **settings)
        await eventually(lambda: asyncio.gather(*map(vpn_address, lab.machines)), TIMEOUT)
        await install_pod_network(master, worker)
        await install_pod_network(worker, master)
        await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        kubectl = Kubectl.with_kubeconfig(master, await eventually(lambda: kairos(master, "get-kubeconfig"), TIMEOUT))
        workload = Workload(kubectl, dns=False)
        await eventually(workload.deploy, TIMEOUT)

        async def both_pods():
            pods = await workload.pods()
            if len(pods) < 2:
                raise LabError(f"only these nodes have a ready pod: {list(pods)}")
            return pods

        pods = await eventually(both_pods, TIMEOUT)

        async def in_pod(machine, script):
            return await kubectl.run("exec", pods[machine.name].name, "--", "sh", "-ec", script, timeout=TIMEOUT)

        for source, target in permutations(lab.machines):
            listed = (await kubectl.get("pod", pods[target.name].name))["status"]["podIPs"]
            [address] = (each["ip"] for each in listed if ":" in each["ip"])
            # ping needs one reply. The first large packets are lost while both pods learn the MTU of the path.
            for size in (56, 1280 - 48, POD_MTU - 48, 20_000):
                await in_pod(source, f"ping -6 -c4 -W30 -s {size} {address}")
            digest = await in_pod(target, "head -c 4000000 /dev/urandom >/www/large; sha256sum </www/large")
            before = received_through_vpn(source)
            assert await in_pod(source, f"wget -qO- http://[{address}]/large | sha256sum") == digest
            assert received_through_vpn(source) - before > 4_000_000
