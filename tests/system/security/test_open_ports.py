"""The internet and the LAN reach what the table "Who reaches what" says, and then only what the owner opens.

The cluster has one node and only a token, and the owner's laptop is the neighbor. The engine is the fake k3s, unless
KAIROS_TEST_ENGINE selects another.
"""

import asyncio
import json
import os
import re
import sys
from dataclasses import dataclass

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, install_engine, until
from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.hosting import Hosting
from kairos_testing.sites import Laptop, default_token, minimal_config
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure
from tests.system.security import test_who_reaches_what as table
from tests.system.security.test_real_added_operator_key import MIRROR, prepare
from tests.system.security.visitors import daemon_set

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.acceptance, pytest.mark.timeout(1200)]

IS_REAL = bool(os.environ.get("KAIROS_TEST_ENGINE"))
PAGE = "the page of the application"

ROWS = {
    22: table.SSH,
    6443: table.API,
    10250: table.KUBELET,
    80: table.INGRESS,
    443: table.INGRESS,
    5432: table.BALANCER,
    31432: table.BALANCER_NODE_PORT,
    30777: "a NodePort Service",
    8088: table.HOST,
}

CONNECT = """
import json, socket, sys
from concurrent.futures import ThreadPoolExecutor
def connect(port):
    try:
        socket.create_connection((sys.argv[1], int(port)), 5).close()
    except TimeoutError:
        return "hangs"
    except ConnectionRefusedError:
        return "refused"
    return "open"
print(json.dumps(list(ThreadPoolExecutor(20).map(connect, sys.argv[2:]))))
"""


@dataclass
class Place:
    """The node, and the addresses at which the neighbor and a host on the internet find it."""

    node: Machine
    neighbor: Machine
    private: str
    stranger: Machine
    public: str


async def rented_server(hosting):
    node, neighbor, stranger = [await hosting.add_server(name) for name in ("node", "laptop", "stranger")]
    private = await hosting.add_private_device(node)
    await hosting.add_private_device(neighbor)
    return Place(node, neighbor, private, stranger, node.ipv4)


async def home(hosting):
    """The router forwards 443. It forwards the other ports too, or it would be what keeps them closed."""
    lan = await hosting.add_lan()
    node, neighbor = await lan.add("node"), await lan.add("laptop")
    ports = ", ".join(map(str, ROWS))
    await lan.router.run(
        "nft", f"add rule ip router forwarded iifname eth0 tcp dport {{ {ports} }} dnat to {node.ipv4}"
    )
    return Place(node, neighbor, node.ipv4, await hosting.add_server("stranger"), lan.router.ipv4)


def service(name, kind, port, node_port=None):
    ports = [{"port": port, "targetPort": 8080, **({"nodePort": node_port} if node_port else {})}]
    spec = {"type": kind, "selector": {"app": "web"}, "ports": ports}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"}, "spec": spec}


def web_pods(**container):
    script = f"mkdir /www; echo '{PAGE}' >/www/index.html; exec httpd -f -h /www -p 8080"
    container |= {"image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    return daemon_set("default", "web", container)


async def serve_like_kube_proxy(node, address, ports):
    """The fake k3s runs no pods. So lead these ports of every address to a web server in the VPN."""
    node.path("/run/www").mkdir()
    node.path("/run/www/index.html").write_text(PAGE)
    await node.start(sys.executable, "-m", "http.server", "--bind", address, "--directory", "/run/www", "8000")
    rule = f"fib daddr type local tcp dport {{ {', '.join(map(str, ports))} }} dnat to {address}:8000"
    await node.run("nft", f"table ip proxy {{ chain in {{ type nat hook prerouting priority dstnat; {rule}; }}; }}")


async def create_in_fake(node, *items):
    for item in items:
        node.path("/run/object.json").write_text(json.dumps(item))
        await node.run("sh", "-c", "PATH=$PATH:/usr/local/bin; k3s kubectl create -f /run/object.json")


async def deploy(node, address, distribution):
    objects = [
        service("db", "LoadBalancer", 5432, 31432),
        service("admin", "NodePort", 9000, 30777),
        service("web", "ClusterIP", 80),
        ingress_object("web", "blog.example.org"),
        ingress_object("photos", "photos.kairos"),
    ]
    if distribution:
        kubectl = Kubectl.with_kubeconfig(node, (await node.run("kairos", "get-kubeconfig")).stdout)
        await provide_ingress(distribution, kubectl)
        await kubectl.apply(web_pods(ports=[{"containerPort": 8080, "hostPort": 8088}]), *objects)
    else:
        await create_in_fake(node, service("traefik", "LoadBalancer", 443), *objects)
        await serve_like_kube_proxy(node, address, (80, 443, 5432, 31432, 30777, 8088))
        await node.start(sys.executable, "-m", "http.server", "--directory", "/run/www", "10250", log="kubelet")
    await node.start(sys.executable, "-m", "http.server", "--directory", "/run/tmp", "22", log="ssh")


async def start(agent, config):
    agent.configure("#cloud-config\n" + yaml.safe_dump(config))
    agent.process = await agent.machine.start("kairos", "start", "--config", CONFIG, env=MIRROR)
    return (await until([agent], are_ready, TIMEOUT, "Kubernetes is ready"))[0]["me"]["address"]


async def connections(machine, address):
    done = await machine.run(sys.executable, "-ISc", CONNECT, address, *map(str, ROWS), timeout=120)
    return dict(zip(ROWS, json.loads(done.stdout), strict=True))


async def check_table(place, *, to_internet=(), to_neighbor=()):
    """Compare both visitors with the manual. Only what must answer is given time, because pods start slowly."""
    cells = table.documented_table()

    def expected(column, opened, closed):
        return {port: "open" if cells[row, column] != "no" or port in opened else closed for port, row in ROWS.items()}

    async def once_served(machine, address, wanted):
        seen = await connections(machine, address)
        assert {port for port in ROWS if seen[port] == "open"} <= {port for port in ROWS if wanted[port] == "open"}
        if seen != wanted:
            raise LabError(f"{machine.name} sees {seen}, but should see {wanted}")

    await eventually(
        lambda: once_served(place.neighbor, place.private, expected("neighbor", to_neighbor, "refused")), 300
    )
    await eventually(
        lambda: once_served(place.stranger, place.public, expected("internet host", to_internet, "hangs")), 60
    )
    if 443 in to_internet:
        url = f"{'https' if IS_REAL else 'http'}://{place.public}:443"
        curl = ("curl", "-sSfk", "--noproxy", "*", "-m20", "-H", "Host: blog.example.org", url)
        assert PAGE in (await eventually(lambda: place.stranger.run(*curl), 120)).stdout


async def note_on(laptop, port, owner):
    """Return the line that the doctor suggests for a port, once its note names the owner. No refusal is a problem."""

    async def look():
        findings = json.loads((await laptop.run("kairos", "doctor", "--json", check=False, timeout=120)).stdout)
        notes = [each for each in findings if each["code"] == "port-refused"]
        assert {each["verdict"] for each in notes} <= {"note"}
        named = [each for each in notes if each["subject"] == port and re.search(owner, each["message"])]
        if not named:
            raise LabError(f"no note names {port} and {owner}: {notes}")
        [note] = named
        return re.search(r"p2p: \{.*\}", note["remedy"])[0]

    return await eventually(look, 120)


async def apply(laptop, line, *options):
    done = await laptop.run(
        "sh", "-c", 'cd; echo "$0" >open.yaml; kairos apply open.yaml "$@"', line, *options, timeout=TIMEOUT
    )
    return done.stderr + done.stdout


@pytest.mark.parametrize("make_place", [rented_server, home])
async def test_a_site_is_opened_and_the_database_stays_closed(forks, make_place):
    distribution = await distribution_with_addons() if IS_REAL else None
    token = default_token()
    config = yaml.safe_load(minimal_config(token, minimum_nodes=1))
    async with Lab(forks=forks, containers=IS_REAL) as lab, logs_on_failure(lab):
        if not distribution:
            install_engine(lab)
        place = await make_place(await Hosting.start(lab))
        if distribution:
            await prepare(place.node, distribution)
        agent = Agent(place.node)
        laptop = Laptop(place.neighbor, token)
        await deploy(place.node, await start(agent, config), distribution)
        await check_table(place)

        for_kubectl, for_site = await asyncio.gather(
            note_on(laptop, "6443/tcp", "Kubernetes' API"), note_on(laptop, "443/tcp", r"the Service \S+/traefik")
        )
        assert for_kubectl == "p2p: {open_ports: {private: [6443]}}"
        assert for_site == "p2p: {open_ports: {internet: [443]}}"
        plan = await apply(laptop, "p2p: {apps: {private: false}}", "--dry-run")
        assert "the Service default/db, at 5432/tcp" in plan
        plan = await apply(laptop, for_site, "--yes")
        assert re.search(
            r"from the internet, on node:\s+the Service \S+/traefik, at 443/tcp\s+blog.example.org\s+photos.kairos",
            plan,
        )
        assert "default/db" not in plan
        await check_table(place, to_internet=[443])
        assert await note_on(laptop, "80/tcp", "") == "p2p: {open_ports: {internet: [443, 80]}}"

        await agent.stop()
        config["p2p"] |= {"plugins": {"disabled": ["apps"]}, **yaml.safe_load(for_kubectl)["p2p"]}
        await start(agent, config)
        await check_table(place, to_internet=[443], to_neighbor=[6443])

        await agent.stop()
        del config["p2p"]["plugins"], config["p2p"]["open_ports"]
        await start(agent, config | {"k3s": {"args": [f"--node-ip={place.private}"]}})
        await eventually(
            lambda: place.node.run("grep", "-rqF", f"node-ip={place.private}", "/etc", "/var/lib/kairos/engine_k3s"),
            120,
        )
        await check_table(place, to_internet=[443], to_neighbor=[6443, 10250])
