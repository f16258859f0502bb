"""On real Kubernetes, a forwarding pod and the VPN's DaemonSet join a network that has another token."""

import sys

import pytest
import yaml

from kairos_testing.agents import CONFIG, Network, launch, until
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.applications.kairos_pods import use_kairos_of_the_host
from tests.system.conftest import ROOT
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1200)]


async def start_office(cluster):
    """Start the other network's only machine, with a web server. Return its agent and VPN address."""
    machine = await cluster.add_computer("office")
    network = Network.new(1, operator=True)
    [agent] = await launch([machine], network, role="none", vpn={"subnet": "10.77.0.0/24"})
    machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    machine.path("/run/www").mkdir()
    machine.path("/run/www/index.html").write_text("office")
    await machine.start(sys.executable, "-m", "http.server", "--directory=/run/www", "8000")
    [status] = await until([agent], lambda seen: seen[0]["me"]["address"], TIMEOUT, "a VPN")
    return agent, status["me"]["address"]


async def require_office_at(cluster, host):
    script = f"timeout 5 wget -qO- http://{host}:8000"
    assert await eventually(lambda: cluster.in_pod(cluster.masters[0], script), 150) == "office"


async def add_daemon_set(cluster, office):
    config_map, daemon_set = yaml.safe_load_all((ROOT / "deploy/vpn-daemonset.yaml").read_text())
    use_kairos_of_the_host(daemon_set)
    files = {"kairos.yaml": office.machine.path(CONFIG).read_text()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": config_map["metadata"], "stringData": files}
    await cluster.kubectl.apply(secret, config_map, daemon_set)


async def add_forwarding_pod(cluster, office):
    joining = ("--config", CONFIG, f"--peer={office.machine.ipv4}:7373")
    manifest = await kairos(office.machine, "forward", "office:8000", "--name=db", "--manifest", "--image=x", *joining)
    secret, deployment, service = yaml.safe_load_all(manifest)
    use_kairos_of_the_host(deployment)
    [node] = (await cluster.kubectl.get("nodes"))["items"]
    if node["status"]["nodeInfo"]["containerRuntimeVersion"].startswith("containerd://1.4."):
        # Its profile forbids clone3, with which glibc starts threads. This is the manual's advice.
        del deployment["spec"]["template"]["spec"]["securityContext"]["seccompProfile"]
    await cluster.kubectl.apply(secret, deployment, service)


async def test_both_pods_work_beside_the_nodes_agent_and_can_be_replaced_after_a_secret_rotation(forks):
    async with cluster_of(forks, 1, elects=False) as cluster:
        kubectl = cluster.kubectl
        office, address = await start_office(cluster)
        await add_daemon_set(cluster, office)
        await add_forwarding_pod(cluster, office)
        try:
            await require_office_at(cluster, address)
            await require_office_at(cluster, "db")

            await kairos(office.machine, "rotate", "--yes")
            for label in ("kairos.io/forward=db", "app.kubernetes.io/name=kairos-vpn"):
                await kubectl.run("delete", "pods", "--all-namespaces", f"--selector={label}", timeout=TIMEOUT)
            await require_office_at(cluster, address)
            await require_office_at(cluster, "db")
        finally:
            print(await kubectl.run("logs", "--namespace=kube-system", "daemonset/kairos-vpn"))
            print(await kubectl.run("logs", "deployment/kairos-forward-db"))
        await cluster.until_working()
