"""Clusters over another program's overlay, with the example plugin. The laptop is not in the overlay."""

import asyncio
import json

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch, until
from kairos_testing.kubernetes import K3sRelease, Kubectl, Workload, selected_distribution
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.example_plugins import EXAMPLES, install_example
from tests.system.real_cluster import TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = pytest.mark.system

PLUGINS = "/run/plugins"
NEBULA = "/run/nebula"
ADDRESSES = ("100.90.0.1", "100.90.0.2")
ROUTED_PODS = "10.244.0.0/16"
"""The pods of kubeadm and k0s. Unlike those of k3s, they have no tunnel, so the overlay must carry their addresses."""


async def add_machines(lab, *names):
    lab.environment |= {"PYTHONPATH": PLUGINS, "XDG_CONFIG_HOME": "/run/config", "XDG_CACHE_HOME": "/run/cache"}
    machines = [await lab.add(name) for name in names]
    install_example(EXAMPLES / "kairos-net-interface", *(machine.path(PLUGINS) for machine in machines))
    return machines


def settings(engine):
    return {
        "plugins": {"networks": ["interface"], "engine": engine},
        "overlay": {"interface": "over0"},
        "vpn": {"firewall": True},
        "dns": True,
    }


@pytest.mark.timeout(300)
async def test_an_overlay_gets_kubectl_dns_and_the_firewall_and_an_unknown_range_is_reported():
    async with Lab() as lab, logs_on_failure(lab):
        install_engine(lab)
        node, laptop = await add_machines(lab, "node", "laptop")
        create = f"ip link add over0 up type bridge; ip address add dev over0 {ADDRESSES[0]}"
        await node.run("sh", "-ec", f"{create}/24")
        network = Network.new(1)
        Agent(laptop).configure(network.cloud_config(**settings("k3s")))
        await laptop.start("kairos", "bridge", "--config", CONFIG)  # as root, it tries to use the overlay
        agents = await launch([node], network, **settings("k3s"))
        seen = await until(agents, are_ready, 120, "Kubernetes is ready")
        assert not lacks_subnet(seen)

        async def get_nodes():
            laptop.path("/run/kubeconfig").write_text(await kairos(laptop, "get-kubeconfig"))
            return await laptop.run("k3s", "kubectl", "--kubeconfig", "/run/kubeconfig", "get", "nodes")

        assert "Ready" in (await eventually(get_nodes, 60)).stdout
        assert ADDRESSES[0] in (await node.run("ss", "--listening", "--udp", "--numeric", "sport = 7353")).stdout
        assert "daddr 100.90.0.0/24" in (await node.run("nft", "list table inet kairos_firewall")).stdout

        await node.run("sh", "-ec", f"ip link delete over0; {create}/32")
        await until(agents, lacks_subnet, 60, "the finding")


def lacks_subnet(seen):
    return any(finding["code"] == "vpn-subnet-unknown" for finding in seen[0]["findings"])


@pytest.mark.kubernetes
@pytest.mark.acceptance
@pytest.mark.thorough
@pytest.mark.timeout(1500)
async def test_the_cluster_test_passes_over_nebula_and_pods_reconnect_after_nebula_restarts():
    distribution = await asyncio.to_thread(selected_distribution)
    async with Lab(containers=True) as lab, logs_on_failure(lab):
        *nodes, laptop = await add_machines(lab, "node-1", "node-2", "laptop")
        distribution.install_kubectl(laptop)
        await asyncio.gather(*map(distribution.install, nodes))
        await configure_nebula(nodes)
        daemons = {node.name: await start_nebula(node) for node in nodes}
        p2p = yaml.safe_load(await kairos(laptop, "create-config", "--nodes=2"))["p2p"] | settings(distribution.engine)
        network = Network(2, token=p2p.pop("network_token"))
        file = laptop.path("/run/config/kairos/kairos.yaml")  # with it, commands start a bridge by themselves
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch(0o600)
        file.write_text(network.cloud_config(**p2p))
        agents = await launch(nodes, network, sections=distribution.sections(elects=False), **p2p)
        seen = await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        assert tuple(status["me"]["address"] for status in seen) == ADDRESSES

        kubectl = Kubectl.with_kubeconfig(laptop, await eventually(lambda: kairos(laptop, "get-kubeconfig"), 120))
        workload = Workload(kubectl)
        await eventually(workload.deploy, 120)
        await workload.until_answering(list(daemons), TIMEOUT)
        report = json.loads(await kairos(laptop, "cluster", "test", "--json", "--timeout=5m", f"--image={BUSYBOX}"))
        print(report)
        assert report["passed"]
        assert [(each["network"], each["mtu"]) for each in report["nodes"].values()] == [("passed", "passed")] * 2

        # The kernel deletes flannel's interface together with the overlay's.
        [worker] = (node for node, status in zip(nodes, seen, strict=True) if status["me"]["role"] == "worker")
        await daemons[worker.name].kill()
        await start_nebula(worker)
        await workload.until_answering(list(daemons), TIMEOUT)

        if isinstance(distribution, K3sRelease):  # without this ConfigMap, Kairos leaves load balancers to the engine
            await kubectl.run("create", "configmap", "kube-proxy", "--namespace=kube-system")
        await kubectl.run("create", "service", "loadbalancer", "balanced", "--tcp=8081")
        await eventually(lambda: require_overlay_addresses(kubectl), 120)


async def require_overlay_addresses(kubectl):
    found = await kubectl.run("get", "service", "balanced", "--output=jsonpath={.status.loadBalancer.ingress[*].ip}")
    if set(found.split()) != set(ADDRESSES):
        raise LabError(f"the Service has the addresses {found!r}")


async def configure_nebula(machines):
    """Give each of two machines a certificate of a new CA, and the address of the other."""
    first = machines[0]
    sign = "; ".join(
        f"nebula-cert sign -name {address} -ip {address}/24 -subnets {ROUTED_PODS}" for address in ADDRESSES
    )
    await first.run("sh", "-ec", f"mkdir {NEBULA}; cd {NEBULA}; nebula-cert ca -name test; {sign}")
    hosts = dict(zip(ADDRESSES, machines, strict=True))
    anything = [{"port": "any", "proto": "any", "host": "any"}]
    for address, machine in hosts.items():
        files = {"ca": "ca.crt", "cert": f"{address}.crt", "key": f"{address}.key"}
        [peer] = set(ADDRESSES) - {address}
        config = {
            "pki": {key: first.path(f"{NEBULA}/{name}").read_text() for key, name in files.items()},
            "static_host_map": {peer: [f"{hosts[peer].ipv4}:4242"]},
            "listen": {"host": machine.ipv4, "port": 4242},
            "tun": {"dev": "over0", "unsafe_routes": [{"route": ROUTED_PODS, "via": peer}]},
            "firewall": {"outbound": anything, "inbound": anything},
        }
        machine.path(f"{NEBULA}.yaml").write_text(yaml.safe_dump(config))


async def start_nebula(machine):
    daemon = await machine.start("nebula", "-config", f"{NEBULA}.yaml")
    await eventually(lambda: machine.run("ip", "link", "show", "over0"), 30)
    return daemon
