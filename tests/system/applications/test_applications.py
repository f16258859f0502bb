"""An Ingress gets a name and a trusted certificate, and its ports can be closed outside the VPN."""

import asyncio
import json
import re
import sys
import time

import pytest

from kairos_testing.agents import CONFIG, Network, install_engine, launch, until
from kairos_testing.chromium import HOME, require_page, trust_certificate
from kairos_testing.images import REGISTRY, web_application
from kairos_testing.kubernetes.ingress import application_objects, ingress_object, install_traefik, until_traefik_runs
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.browser import open_browser
from tests.system.laptop.test_rootless_bridge import KAIROS as WITHOUT_ROOT
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, cluster_of, kairos
from tests.system.vpn.test_wireguard_guests import join

pytestmark = pytest.mark.system

URL, PAGE = "https://shop.kairos", "Welcome to the shop"
OPEN = ("open", "shop", "--yes", "--no-open", "--timeout", "5m")
CURL = ("curl", "-sSf", "--noproxy", "*", "--max-time", "20")

"""An address that counts as public. Its network was shut down (RFC 3701), and it exists only in the lab."""

TRANSLATION = """table inet host_ports { chain prerouting {
type nat hook prerouting priority dstnat; tcp dport 30080 meta mark set 0x4000
tcp dport { 80, 30080, 30099 } redirect to :8000
}; }"""


async def is_served(machine, address, port=80):
    url = f"http://[{address}]:{port}" if ":" in address else f"http://{address}:{port}"
    return (await machine.run("curl", "-s", "--noproxy", "*", "--connect-timeout", "2", url, check=False)).code == 0


async def until_served(machine, address, port=80, *, expected=True):
    async def check():
        if await is_served(machine, address, port) != expected:
            raise LabError(f"{address}, port {port}: expected {'an' if expected else 'no'} answer")

    await eventually(check, 60)


@pytest.mark.smoke("apps", "names")
async def test_a_name_a_certificate_and_private_ports(lab):
    install_engine(lab)
    node, outsider, network = await lab.add("node"), await lab.add("outsider"), Network.new(1, operator=True)
    node.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    await node.run("nft", TRANSLATION)
    await node.start(sys.executable, "-m", "http.server", "--bind", "::", "--directory", "/run/tmp")
    (agent,) = await launch([node], network, dns=True)
    address = (await until([agent], are_ready, 120, "Kubernetes is ready"))[0]["me"]["address"]

    async def run(*words, **options):
        return await node.run("kairos", *words, env=KEY | HOME, timeout=120, **options)

    ingress = {**ingress_object("shop", "shop.kairos"), "status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
    spec = {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30080}]}
    for item in ({"apiVersion": "v1", "kind": "Service", "metadata": ingress["metadata"], "spec": spec}, ingress):
        node.path("/run/object.json").write_text(json.dumps(item))
        await node.run("k3s", "kubectl", "create", "-f", "/run/object.json")
    await eventually(lambda: node.run("grep", f"^{address} shop.kairos", "/etc/hosts"), 60)

    assert "Run: kairos https enable" in (await run("https", "trust", check=False)).stderr
    assert "Run: kairos https trust" in (await run("https", "enable")).stderr  # nobody can be asked
    assert "Added the root certificate" in (await run("https", "trust")).stderr
    assert (await run("https", "enable")).stderr == ""
    assert "Removed the root certificate" in (await run("https", "untrust")).stdout
    assert "Kairos" not in (await node.run("certutil", "-L", "-d", "sql:/run/home/.pki/nssdb")).stdout
    await eventually(lambda: node.run("sh", "-c", "kairos open | grep https://shop.kairos"), 60)

    await until_served(outsider, node.ipv4)
    await agent.stop()
    agent.configure(network.cloud_config(dns=True, apps={"private": True}))
    await agent.start()
    await until_served(outsider, node.ipv4, 30080, expected=False)
    closed = [is_served(outsider, host, port) for host in (node.ipv4, node.ipv6) for port in (80, 30080)]
    assert await asyncio.gather(*closed) == [False] * 4
    await until_served(outsider, node.ipv6, 30099)
    await agent.stop()
    agent.configure(network.cloud_config())
    await agent.start()
    await until_served(outsider, node.ipv4)


@pytest.mark.thorough
@pytest.mark.timeout(2400)
@pytest.mark.kubernetes
async def test_three_commands_show_an_application_with_a_trusted_certificate(forks, tmp_path):
    async with cluster_of(forks, 3, elects=False, p2p={"apps": {"private": True}}) as cluster:
        laptop, kubectl = cluster.laptop, cluster.kubectl
        await install_traefik(kubectl)
        laptop.path("/run/shop.tar").write_bytes(web_application("shop:1", PAGE))
        await keep_traefik_on(cluster.masters[0], kubectl)

        await kairos(laptop, "image", "push", "/run/shop.tar")
        await kubectl.apply(*application_objects("shop", f"{REGISTRY}/shop:1"))
        opened = await laptop.run("kairos", *OPEN, env=KEY | HOME, timeout=TIMEOUT)
        assert opened.stdout == f"{URL}\n", opened.stderr
        await require_page(laptop, URL, PAGE)

        await check_dashboard(laptop, tmp_path)

        phone, outsider = await cluster.add_computer("phone"), await cluster.add_computer("outsider")
        await check_guest(laptop, phone)
        await check_refusal(cluster, outsider)
        await check_without_root(laptop, outsider)
        await check_power_cuts(cluster, phone)


async def keep_traefik_on(agent, kubectl):
    """If the node of Traefik's only pod loses power, Kubernetes waits five minutes before it starts another."""
    patch = {"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": agent.name}}}}}
    await kubectl.run("patch", "-n", "kube-system", "deployment/traefik", "--patch", json.dumps(patch))
    await until_traefik_runs(kubectl, TIMEOUT)


async def check_dashboard(laptop, directory):
    async with open_browser(laptop, directory) as operator:
        await operator.page.goto((await laptop.run("kairos", "dashboard", "--no-open")).stdout.strip())
        await operator.sees(f"^{URL}$", f"#apps a[href='{URL}']")
        await operator.sees("^default/shop on ", "#volumes")
        await operator.sees(r"^shop:1 [\d.]+ .B, on ", "#images")
        await operator.inspect("applications")


async def check_guest(laptop, phone):
    await join(phone, await kairos(laptop, "vpn", "peer", "add", "phone", "--generate-key", "--keepalive", "5"))
    for device in (laptop, phone):
        device.path("/run/ca.crt").write_text(await kairos(laptop, "https", "certificate"))
    await eventually(lambda: phone.run(*CURL, URL, "--cacert", "/run/ca.crt"), 120)
    with pytest.raises(LabError, match="Chromium"):
        await require_page(phone, URL, PAGE)
    await trust_certificate(phone, "/run/ca.crt")
    await require_page(phone, URL, PAGE)


async def check_refusal(cluster, outsider):
    service = await cluster.kubectl.get("service", "-n", "kube-system", "traefik")
    ports = (80, 443, *(each["nodePort"] for each in service["spec"]["ports"]))
    node = cluster.workers[0]
    for port in ports:
        await until_served(cluster.laptop, await address_of(node), port)
        await until_served(node.machine, node.machine.ipv4, port)
    attempts = [is_served(outsider, agent.machine.ipv4, port) for agent in cluster.agents for port in ports]
    assert not any(await asyncio.gather(*attempts))


async def check_without_root(laptop, computer):
    await computer.run("install", "-d", "-m700", "-o65534", "/run/user")
    await computer.run("install", "-m600", "-o65534", "/dev/null", "/run/user/kairos.yaml")
    computer.path("/run/user/kairos.yaml").write_text(laptop.path(CONFIG).read_text())
    session = {"XDG_RUNTIME_DIR": "/run/user", "HOME": "/run/user"}
    await computer.start(*WITHOUT_ROOT, "bridge", "--config", "/run/user/kairos.yaml", env=session)
    await eventually(lambda: computer.run("test", "-S", "/run/user/kairos/api.sock"), 120)
    opening = await computer.start(*WITHOUT_ROOT, *OPEN, env=session, log="open")

    async def find_link():
        if not (links := re.findall(r"http://shop\.localhost:\d+", opening.last_lines())):
            raise LabError(opening.last_lines())
        return links[0]

    assert PAGE in (await computer.run(*CURL, await eventually(find_link, 120))).stdout


async def check_power_cuts(cluster, phone):
    """The name leaves a dead worker, and then the only master. The node with the application's volume stays on."""
    [pod] = (await cluster.kubectl.get("pods", "--selector=app=shop"))["items"]
    victim, survivor = sorted(cluster.workers, key=lambda agent: agent.name == pod["spec"]["nodeName"])
    members = (cluster.laptop, survivor.machine)

    await cut_power(victim, members)
    for device in (cluster.laptop, phone):
        await eventually(lambda device=device: device.run(*CURL, URL, "--cacert", "/run/ca.crt"), 60)
        await require_page(device, URL, PAGE)

    await cut_power(cluster.masters[0], members)
    assert resolves_to(cluster.laptop, await address_of(survivor))


async def cut_power(agent, members):
    address = await address_of(agent)
    assert all(resolves_to(machine, address) for machine in members)
    await agent.machine.power_off()
    began = time.monotonic()
    async with asyncio.timeout(15):
        while any(resolves_to(machine, address) for machine in members):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    print(f"shop.kairos has left {agent.name} after {time.monotonic() - began:.1f} s")


async def address_of(agent):
    return (await agent.status())["me"]["address"]


def resolves_to(machine, address):
    return f"\n{address} shop.kairos" in machine.path("/etc/hosts").read_text()
