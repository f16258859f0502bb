"""A rented server whose file has only a token opens nothing to the internet, for as long as Kubernetes runs."""

import asyncio
import json
import sys

import pytest
import yaml

from kairos_sdk.host.nftables import find_nft
from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.lab.hosting import Hosting
from tests.system.real_cluster import are_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

PAGE = "the page of the application"

UNPACKS_NFT = """#!/bin/sh
case $* in *"version --client"*)
    {fake} "$@"
    mkdir -p {aux} && cp /run/nft {aux}/nft
    exit
esac
exec {fake} "$@"
"""
"""The fake k3s, which brings nft as the real one does."""


async def serve_like_service_lb(node, address, ingress):
    """Create an Ingress in the fake k3s, and redirect port 80 of every address to a web server in the VPN."""
    node.path("/run/www").mkdir()
    node.path("/run/www/index.html").write_text(PAGE)
    await node.start(sys.executable, "-m", "http.server", "--bind", address, "--directory", "/run/www", "8000")
    chain = f"type nat hook prerouting priority dstnat; fib daddr type local tcp dport 80 dnat to {address}:8000;"
    await node.run("nft", f"table ip servicelb {{ chain prerouting {{ {chain} }}; }}")
    node.path("/run/object.json").write_text(
        json.dumps(ingress | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
    )
    await node.run("k3s", "kubectl", "create", "-f", "/run/object.json")


async def open_ports(machine, address):
    async def connects(port):
        code = f"import socket; socket.create_connection(({address!r}, {port}), 4)"
        return not (await machine.run(sys.executable, "-ISc", code, check=False, timeout=60)).code

    ports = (80, 443, 6443)
    return [port for port, is_open in zip(ports, await asyncio.gather(*map(connects, ports)), strict=True) if is_open]


async def start_with_a_token(server, **p2p):
    agent = Agent(server)
    settings = {"network_token": Network.new(1).token, "minimum_nodes": 1, "disable_dht": True, **p2p}
    agent.configure("#cloud-config\n" + yaml.safe_dump({"p2p": settings}))
    await agent.start()
    return agent


async def test_only_the_private_network_reaches_applications_until_the_owner_opens_them(lab: Lab) -> None:
    install_engine(lab)
    hosting = await Hosting.start(lab)
    server, stranger, neighbor = [await hosting.add_server(name) for name in ("server", "stranger", "neighbor")]
    private = await hosting.add_private_device(server)
    await hosting.add_private_device(neighbor)
    await server.start(sys.executable, "-m", "http.server", "--directory", "/run/tmp", "443", log="own-server")
    agent = await start_with_a_token(server)
    [status] = await until([agent], are_ready, 120, "a cluster")
    await serve_like_service_lb(server, status["me"]["address"], ingress_object("blog", "blog.example.org"))
    await eventually(lambda: server.run("grep", "server.kairos", "/etc/hosts"), 120)
    await eventually(lambda: neighbor.run("curl", "-sf", "--noproxy", "*", "-m5", f"http://{private}"), 120)
    assert await open_ports(neighbor, private) == [80, 443]
    assert await open_ports(stranger, server.ipv4) == [443]
    findings = json.loads((await server.run("kairos", "doctor", "--json", check=False)).stdout)
    notes = {each["subject"]: each["remedy"] for each in findings if each["code"] == "port-refused"}
    assert notes.keys() == {"6443/tcp", "80/tcp"}
    assert "p2p: {open_ports: {private: [6443]}}" in notes["6443/tcp"]
    assert "p2p: {open_ports: {internet: [80]}}" in notes["80/tcp"]

    await agent.stop()
    await server.run("kairos", "uninstall")
    assert await open_ports(stranger, server.ipv4) == [443]

    server.path("/etc/kairos/kairos.yaml").write_text(
        server.path("/etc/kairos/kairos.yaml").read_text() + "  open_ports: {internet: [80]}\n"
    )
    await agent.start()
    await until([agent], are_ready, 120, "a restart")
    assert await open_ports(stranger, server.ipv4) == [80, 443]
    await eventually(lambda: server.run("sh", "-c", "! kairos doctor --json | grep -F 80/tcp"), 60)


async def test_at_a_public_address_kubernetes_waits_for_the_rules(lab: Lab) -> None:
    install_engine(lab)
    hosting = await Hosting.start(lab)
    server, stranger = [await hosting.add_server(name) for name in ("server", "stranger")]
    await server.run("sh", "-c", f"touch /run/nothing; mount --bind /run/nothing {find_nft()}")
    agent = await start_with_a_token(server)
    await until([agent], lambda seen: "install the package nftables" in seen[0]["me"]["message"], 120, "a refusal")
    assert await open_ports(stranger, server.ipv4) == []
    await server.run("umount", find_nft())
    await until([agent], are_ready, 120, "a cluster")
    assert await open_ports(stranger, server.ipv4) == []


@pytest.mark.thorough
@pytest.mark.parametrize("data_directory", ["/var/lib/rancher/k3s", "/var/lib/moved"])
async def test_without_nft_a_home_with_ipv6_uses_the_copy_of_k3s(lab: Lab, data_directory) -> None:
    node = await (await (await Hosting.start(lab)).add_lan(ipv6=True)).add("node")
    fake = install_fake_k3s(lab.directory / "fake")
    aux = f"{data_directory}/data/current/bin/aux"
    (lab.programs / "k3s").write_text(UNPACKS_NFT.format(fake=fake, aux=aux))
    (lab.programs / "k3s").chmod(0o755)
    await node.run("sh", "-ec", f"cp {find_nft()} /run/nft; touch /run/nothing; mount --bind /run/nothing {find_nft()}")
    agent = Agent(node)
    agent.configure(Network.new(1).cloud_config(sections={"k3s": {"args": [f"--data-dir={data_directory}"]}}))
    await agent.start()
    await until([agent], are_ready, 120, "a cluster")
    assert "tcp dport 6443" in (await node.run(f"{aux}/nft", "list", "table", "inet", "kairos_firewall")).stdout


@pytest.mark.thorough
async def test_a_public_node_ip_opens_only_its_ports_and_only_for_a_second_node(lab: Lab) -> None:
    install_engine(lab)
    hosting = await Hosting.start(lab)
    server, other = [await hosting.add_server(name) for name in ("server", "other")]
    network = Network.new(1)
    agent = Agent(server)
    agent.configure(network.cloud_config(sections={"k3s": {"args": [f"--node-ip={server.ipv4}"]}}))
    await agent.start()
    await until([agent], are_ready, 120, "a cluster")
    assert await open_ports(other, server.ipv4) == []

    worker = Agent(other)
    worker.configure(network.cloud_config(peers=[f"{server.ipv4}:7373"]))
    await worker.start()
    await until([agent, worker], are_ready, 120, "a second node")
    assert await open_ports(other, server.ipv4) == [6443]
    findings = json.loads((await server.run("kairos", "doctor", "--json", check=False)).stdout)
    [note] = [each["message"] for each in findings if each["code"] == "kubernetes-ports-public"]
    assert note.startswith("the internet reaches 6443/tcp, 10250/tcp, because")


@pytest.mark.thorough
async def test_without_the_vpns_plugin_and_with_an_unknown_port_kubernetes_stays_closed_to_the_internet(
    lab: Lab,
) -> None:
    install_engine(lab)
    hosting = await Hosting.start(lab)
    server, stranger = [await hosting.add_server(name) for name in ("server", "stranger")]
    server.path("/run/k3s").write_text("import signal, socket\nkept = socket.create_server(('', 80))\nsignal.pause()")
    await server.start(sys.executable, "-IS", "/run/k3s", "server")  # as with a flag that Kairos does not know
    agent = await start_with_a_token(server, plugins={"networks": []})
    await until([agent], are_ready, 120, "a cluster")
    assert await open_ports(server, server.ipv4) == [80, 6443]
    assert await open_ports(stranger, server.ipv4) == []
