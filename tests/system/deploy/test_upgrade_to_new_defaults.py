"""Clusters of earlier releases are upgraded, and lose no request to the defaults that close ports.

The engine is the fake k3s, unless KAIROS_TEST_ENGINE selects another.
"""

import json
import os
import re
import sys
from contextlib import asynccontextmanager
from functools import partial

import pytest

from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.lab import LabError
from kairos_testing.lab.hosting import Hosting
from kairos_testing.ssh_site import TIMEOUT
from tests.system.deploy.test_tutorial import master_of
from tests.system.deploy.test_upgrade_and_return import builds, copy_to_laptop, install_on_laptop, kubernetes_starts
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.security.test_open_ports import PAGE, create_in_fake, serve_like_kube_proxy, service, web_pods

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.acceptance, pytest.mark.timeout(2400)]

IS_REAL = bool(os.environ.get("KAIROS_TEST_ENGINE"))
ENGINE = os.environ.get("KAIROS_TEST_ENGINE") or "k3s"
FILE = ".config/kairos/kairos.yaml"

API_CLIENT = """
import http.client, ssl, sys, time
connection = http.client.HTTPSConnection(sys.argv[1], 6443, timeout=20, context=ssl._create_unverified_context())
while True:
    connection.request("GET", "/ping")
    connection.getresponse().read()
    time.sleep(0.5)
"""
"""Keeps its connection, like a dashboard or a pipeline's controller. It exits at the first failure."""


@pytest.fixture(scope="module")
def old(archive_of_0_8_0):
    return archive_of_0_8_0


def request(address, host):
    return f"curl -sf --noproxy '*' -m 20 -H 'Host: {host}' http://{address} | grep -q '{PAGE}'"


async def vpn_address(node):
    return json.loads((await node.run("/usr/local/bin/kairos", "status", "--json")).stdout)["me"]["address"]


def suggested_line(refused):
    assert refused.code == 1
    return re.search(r"upgrade again: (p2p: \{.*\})", refused.stderr)[1]


async def deploy_application(site, host):
    """Deploy one node with an application. Return its public address, and a host on the internet."""
    node = await site.add("node")
    hosting = await Hosting.start(site.lab)
    public = await hosting.add_public_device(node)
    outsider = await hosting.add_server("outsider")
    if IS_REAL:
        distribution = await distribution_with_addons()
        await site.install_kubernetes(distribution)
    else:
        site.publish_fake_k3s()
    await site.sh("kairos deploy node")
    ingress = ingress_object("web", host)
    if IS_REAL:
        kubectl = Kubectl.with_kubeconfig(node, (await node.run("/usr/local/bin/kairos", "get-kubeconfig")).stdout)
        await provide_ingress(distribution, kubectl)
        await kubectl.apply(web_pods(), service("web", "ClusterIP", 80), ingress)
    else:
        address = await vpn_address(node)
        await serve_like_kube_proxy(node, address, [80])
        await create_in_fake(node, ingress | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
    await eventually(lambda: outsider.run("sh", "-c", request(public.ipv4, host)), TIMEOUT)
    await eventually(lambda: site.sh(f"kairos open | grep {host}"), TIMEOUT)
    return public.ipv4, outsider


@asynccontextmanager
async def losing_no_request(machine, command):
    """Repeat a request during the block, and check afterwards that each one was answered."""
    log = machine.path("/run/requests")
    script = f"while :; do if {command}; then echo answered; else echo lost; fi >>/run/requests; sleep 0.5; done"
    client = await machine.start("sh", "-c", script, log="requests")
    yield
    seen = len(log.read_text().split())
    await machine.run("sh", "-c", f"until [ $(wc -l </run/requests) -gt {seen + 1} ]; do sleep 0.2; done", timeout=90)
    await client.kill()
    assert set(log.read_text().split()) == {"answered"}


async def until_closed(machine, address, host):
    async def check():
        if not (await machine.run("sh", "-c", request(address, host), check=False, timeout=60)).code:
            raise LabError(f"{host} still answers at {address}")

    await eventually(check, 120)


async def test_a_cluster_from_a_token_keeps_its_lan_and_a_client_of_its_api(site, old):
    await install_on_laptop(site, old)
    settings = "  network_token: $(kairos generate-token --nodes 1)\n  minimum_nodes: 1\n  disable_dht: true"
    settings += f"\n  plugins: {{engine: {ENGINE}}}"
    await site.sh(f'umask 077; mkdir -p .config/kairos; echo "#cloud-config\np2p:\n{settings}" >{FILE}')
    public, outsider = await deploy_application(site, "shop.kairos")
    [node] = site.machines
    neighbor = await site.lab.add("neighbor")
    starts = await kubernetes_starts(site)
    api_client = await neighbor.start(sys.executable, "-ISc", API_CLIENT, node.ipv4, log="api-client")

    async with losing_no_request(neighbor, request(node.ipv4, "shop.kairos")):
        await install_on_laptop(site, site.archive)
        refused = await site.sh("kairos deploy --update node", check=False)
        assert "6443" in suggested_line(refused)
        assert f"close port 6443 to private networks (in use, as by {neighbor.ipv4})" in refused.stderr
        assert builds(site) == {old.parent.name}

        only_lan = "p2p:\n  open_ports: {private: [80-443, 6443, 30000-32767]}\n"
        site.file(FILE).write_text(site.file(FILE).read_text().replace("p2p:\n", only_lan))
        await site.sh("kairos deploy --update node")
        assert builds(site) == {site.archive.parent.name}
        await until_closed(outsider, public, "shop.kairos")

    assert api_client.is_running
    assert await kubernetes_starts(site) == starts
    await eventually(lambda: node.run("grep", "node.kairos", "/etc/hosts"), 60)


async def test_a_public_site_stays_open_in_an_upgrade_that_the_old_version_starts(site, old):
    await install_on_laptop(site, old)
    public, outsider = await deploy_application(site, "blog.example.org")
    starts = await kubernetes_starts(site)
    upgrade = f"kairos upgrade agent {await copy_to_laptop(site, site.archive)} --yes"

    async with losing_no_request(outsider, request(public, "blog.example.org")):
        refused = await site.sh(upgrade, check=False)
        assert "close port 80 to the internet" in refused.stderr
        assert builds(site) == {old.parent.name}

        await install_on_laptop(site, site.archive)
        await site.sh(f"echo '{suggested_line(refused)}' >public.yaml && kairos apply public.yaml --yes")
        await site.sh(upgrade)
        assert builds(site) == {site.archive.parent.name}
    assert await kubernetes_starts(site) == starts

    await site.sh("kairos apply --unset p2p.open_ports --yes")
    await until_closed(outsider, public, "blog.example.org")
    await eventually(lambda: site.sh("kairos doctor --json | grep -F 'p2p: {open_ports: {internet: [80]}}'"), 120)


async def test_a_public_node_port_of_the_last_release_stays_open_and_the_others_close(site, released_archive):
    await install_on_laptop(site, released_archive)
    nodes = [await site.add(name) for name in ("node-1", "node-2")]
    hosting = await Hosting.start(site.lab)
    addresses = [(await hosting.add_public_device(node)).ipv4 for node in nodes]
    outsider = await hosting.add_server("outsider")
    if IS_REAL:
        await site.install_kubernetes(await distribution_with_addons())
    else:
        site.publish_fake_k3s()
    await site.sh("kairos deploy node-1 node-2")
    master = await master_of(site)
    services = [
        service("game", "NodePort", 25565, 30565),
        service("admin", "NodePort", 9000, 30777),
        service("db", "LoadBalancer", 5432, 31432),
    ]
    if IS_REAL:
        kubectl = Kubectl.with_kubeconfig(master, (await master.run("/usr/local/bin/kairos", "get-kubeconfig")).stdout)
        await kubectl.apply(web_pods(), *services)
        await kubectl.run("rollout", "status", "daemonset/web", timeout=TIMEOUT)
    else:
        await create_in_fake(master, *services)
        for node in nodes:
            await serve_like_kube_proxy(node, await vpn_address(node), [30565, 30777, 5432, 31432])
    game = " && ".join(request(f"{address}:30565", "game") for address in addresses)
    await eventually(lambda: outsider.run("sh", "-c", game), TIMEOUT)
    starts = await kubernetes_starts(site)
    await install_on_laptop(site, site.archive)
    upgrade = f"kairos upgrade agent {await copy_to_laptop(site, site.archive)} --yes"

    async with losing_no_request(outsider, game):
        refused = await site.sh(upgrade, check=False)
        assert f"close port 30565 to the internet (in use, as by {outsider.ipv4})" in refused.stderr
        assert suggested_line(refused) == "p2p: {open_ports: {internet: [30565], private: [30777]}}"
        assert builds(site) == {released_archive.parent.name}

        await site.sh(f"echo '{suggested_line(refused)}' >ports.yaml && kairos apply ports.yaml --yes")
        await site.sh(upgrade)
        assert builds(site) == {site.archive.parent.name}
    assert await kubernetes_starts(site) == starts

    for node, address in zip(nodes, addresses, strict=True):
        assert "kairos_apps" not in (await node.run("nft", "list", "tables")).stdout
        for port in (30777, 5432, 31432):
            await eventually(partial(site.sh, request(f"{node.ipv4}:{port}", "web")), 120)
            attempt = await outsider.run("curl", "-s", "--noproxy", "*", "-m3", f"http://{address}:{port}", check=False)
            assert attempt.code == 28, f"port {port} of {node.name} should time out"
    assert "other settings" not in (await site.sh("kairos doctor", check=False)).stdout
