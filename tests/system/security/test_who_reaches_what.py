"""On real Kubernetes, the table "Who reaches what" in security.md is true, and no Service takes a port of the nodes.

The file has only the token, as in the README, and the nodes have public addresses, like rented servers.
A "no" could come from a broken set-up. So root must reach everything, and at the end the same visitors must get through
without the firewall and without the guest's rules.
"""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import pytest

from kairos_testing.agents import SOCKET
from kairos_testing.images import REGISTRY, web_application
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import application_objects
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.service_lb import service_lb
from kairos_testing.lab import LabError
from kairos_testing.volumes import volume_object
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos
from tests.system.security import visitors
from tests.system.security.visitors import Visitor, fetch, resolve

pytestmark = [
    pytest.mark.system,
    pytest.mark.thorough,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.timeout(2400),
]

SECURITY = Path(__file__).parents[3] / "docs/explanation/security.md"

CELLS = {(True, True): "yes", (False, False): "no", (True, False): "unless private", (False, True): "only if private"}
"""The table's words, by whether something is reached by default and with `p2p.apps.private: true`."""

IMAGE = f"{REGISTRY}/shop:1"
SHOP_PAGE = "the operator's image"
NODE_PAGE = "a program of the node"
PASSWORD = "the shop's password"

NOT_TLS = "400 Bad Request"
"""What the API server and the kubelet answer to plain HTTP."""

PI_HOLE = """
printf '. {\\n hosts {\\n 192.0.2.1 ads.example\\n }\\n}\\n' >/Corefile
exec /programs/coredns -conf /Corefile
"""
"""A DNS server that knows one name. The cluster's own CoreDNS would not do: it knows the names below .kairos."""

VPN_PROGRAM_PORT = 8022
HOST_PORT = 8088
BALANCER_PORT = 5432
RESERVED_PORTS = (22, 376, 6443, 7373)

SSH = "SSH, or another program that listens on all addresses"
VPN_PROGRAM = "a program that listens only on a VPN address"
API = "the port of Kubernetes' API"
KUBELET = "the kubelet's port"
INGRESS = "the ingress controller"
BALANCER = "a LoadBalancer Service, at its own port"
BALANCER_NODE_PORT = "a LoadBalancer Service, at its node port"
HOST = "a host port"
CLUSTER_IP = "a ClusterIP"
POD = "a pod's address"
DNS = "the nodes' DNS server"
IMAGES = "pushed images"


@dataclass(frozen=True)
class Target:
    """A row of the table, as shell commands. Root must succeed with all `usual` ones; `others` may lead nowhere."""

    usual: list[str]
    others: list[str]

    @property
    def attempts(self):
        return [*self.usual, *self.others]


@dataclass(frozen=True)
class Addresses:
    """The nodes' addresses, with the master's first."""

    lan: list[str]
    ipv6: list[str]
    vpn: list[str]

    def on_port(self, port, expected, **request):
        usual = [fetch(address, port, expected, **request) for address in (*self.lan, *self.vpn)]
        return Target(usual, [fetch(address, port, expected, **request) for address in self.ipv6])


async def test_the_table_of_who_reaches_what_is_true_and_reserved_ports_stay_with_the_nodes(forks):
    distribution = await distribution_with_addons()
    async with (
        cluster_of(forks, 2, distribution=distribution, elects=False, p2p={"vpn": {}}) as cluster,
        nullcontext() if distribution.engine == "k3s" else service_lb(cluster.kubectl),
    ):
        addresses = await addresses_of(cluster)
        await start_programs(cluster, addresses)
        await deploy_shop(cluster, addresses)
        targets = await node_targets(cluster, addresses) | await shop_targets(cluster, addresses)
        phone = await visitors.add_guest(cluster, "phone")
        colleague, her_kubectl = await visitors.add_colleague(cluster, IMAGE)
        columns = {
            "neighbor": await visitors.add_neighbor(cluster),
            "neighbor with a route": await visitors.add_neighbor_with_route(cluster),
            "guest": Visitor([visitors.on_machine(phone)]),
            "pod": await visitors.add_pods(cluster),
            "colleague": colleague,
            "local user": visitors.local_user(cluster),
        }
        await check_refusals(cluster, her_kubectl, columns["pod"])
        # After the guests, whose files would otherwise name a public address, to which their LAN has no route.
        stranger, public = await visitors.add_stranger(cluster)
        outside = Addresses([each.ipv4 for each in public], [each.ipv6 for each in public], addresses.vpn)
        public_targets = await node_targets(cluster, outside) | await shop_targets(cluster, outside)

        async def observe():
            await until_all_succeed(visitors.root(cluster), [each for row in targets.values() for each in row.usual])
            await until_all_succeed(columns["guest"], [f"ping -c1 -W2 {address}" for address in addresses.vpn])
            await eventually(lambda: her_kubectl.get("pods", "--namespace=team"), TIMEOUT)
            reached = {name: await reached_by(visitor, targets) for name, visitor in columns.items()}
            return reached | {"internet host": await reached_by(stranger, public_targets)}

        by_default = await observe()
        await check_reserved_ports(cluster, targets, columns["neighbor"])
        await check_dns_service(cluster, addresses, columns)

        await cluster.restart_with(apps={"private": True})
        await until_none_succeeds(columns["neighbor"], targets[INGRESS].attempts)
        compare_with_manual(by_default, await observe())

        await check_without_rules(cluster, targets, columns, phone)
        for row in (API, KUBELET, INGRESS, BALANCER, BALANCER_NODE_PORT, HOST):
            at_public_address = [each for each in public_targets[row].attempts if f"//{public[0].ipv4}:" in each]
            await until_all_succeed(stranger, at_public_address)


def documented_table():
    """Return the first table of the section, as {(row, column): cell}."""
    section = SECURITY.read_text().partition("\n## Who reaches what\n")[2]
    table = next(block for block in section.split("\n\n") if block.startswith("|"))
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
    return {(row[0], column): cell for row in rows for column, cell in zip(header[1:], row[1:], strict=True)}


def compare_with_manual(by_default, if_private):
    observed = {
        (row, column): CELLS[bool(successes), bool(if_private[column][row])]
        for column, rows in by_default.items()
        for row, successes in rows.items()
    }
    documented = documented_table()
    assert observed.keys() == documented.keys()
    differences = [
        f"{column} -> {row}: the manual says {documented[row, column]!r}, but it is {cell!r}\n"
        f"  by default: {by_default[column][row]}\n  if private: {if_private[column][row]}"
        for (row, column), cell in observed.items()
        if cell != documented[row, column]
    ]
    assert not differences, "\n".join(differences)


async def reached_by(visitor, targets):
    """Return the successful attempts for each row."""
    successes = await visitor.successes(each for target in targets.values() for each in target.attempts)
    return {row: [each for each in target.attempts if each in successes] for row, target in targets.items()}


async def until_all_succeed(visitor, attempts):
    async def check():
        if failures := set(attempts) - await visitor.successes(attempts):
            raise LabError(f"these fail: {sorted(failures)}")

    await eventually(check, TIMEOUT)


async def until_none_succeeds(visitor, attempts):
    async def check():
        if successes := await visitor.successes(attempts):
            raise LabError(f"these still succeed: {sorted(successes)}")

    await eventually(check, TIMEOUT)


async def addresses_of(cluster):
    machines = [agent.machine for agent in cluster.agents]
    vpn = [(await agent.status())["me"]["address"] for agent in cluster.agents]
    return Addresses([each.ipv4 for each in machines], [each.ipv6 for each in machines], vpn)


async def start_programs(cluster, addresses):
    """Start two web servers on each node. One stands for SSH."""
    for agent, vpn_address in zip(cluster.agents, addresses.vpn, strict=True):
        node = agent.machine
        visitors.install_busybox(node)
        node.path("/run/www").mkdir()
        node.path("/run/www/index.html").write_text(NODE_PAGE)
        for listen in ("22", f"{vpn_address}:{VPN_PROGRAM_PORT}"):
            await node.start("busybox", "httpd", "-f", "-h", "/run/www", "-p", listen)


def service(name, kind, port, app="front"):
    spec = {"type": kind, "selector": {"app": app}, "ports": [{"port": port, "targetPort": 8080}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"}, "spec": spec}


async def deploy_shop(cluster, addresses):
    """Run a pushed image with a volume and an Ingress, and on every node with a Secret and each kind of port."""
    kubectl = cluster.kubectl
    await provide_ingress(cluster.distribution, kubectl)
    cluster.laptop.path("/run/shop.tar").write_bytes(web_application("shop:1", SHOP_PAGE))
    await kairos(cluster.laptop, "image", "push", "/run/shop.tar")
    await kubectl.run("create", "secret", "generic", "shop", f"--from-literal=password={PASSWORD}")
    container = {
        "image": IMAGE,
        "ports": [{"containerPort": 8080, "hostPort": HOST_PORT}],
        "volumeMounts": [{"name": "secret", "mountPath": "/secret"}],
    }
    volumes = [{"name": "secret", "secret": {"secretName": "shop"}}]
    await kubectl.apply(
        *application_objects("shop", IMAGE),
        visitors.daemon_set("default", "front", container, volumes=volumes),
        service("balancer", "LoadBalancer", BALANCER_PORT),
        service("node-port", "NodePort", 8080),
    )
    for name in ("deployment/shop", "daemonset/front"):
        await kubectl.run("rollout", "status", name, timeout=TIMEOUT)
    await kubectl.run("exec", "deployment/shop", "--", "sh", "-c", "echo 42 >/data/orders")
    await until_addresses(kubectl, "balancer", addresses.vpn)


async def until_addresses(kubectl, name, expected):
    async def check():
        status = (await kubectl.get("service", name))["status"]["loadBalancer"]
        if {each["ip"] for each in status.get("ingress", ())} != set(expected):
            raise LabError(f"the Service {name} has the status {status}")

    await eventually(check, TIMEOUT)


async def node_targets(cluster, addresses):
    everywhere = (*addresses.lan, *addresses.ipv6, *addresses.vpn)
    api_service = (await cluster.kubectl.get("service", "kubernetes"))["spec"]["clusterIP"]
    name = f"{cluster.masters[0].name}.kairos"
    index = {"expected": "schemaVersion", "path": "/v2/shop/manifests/1", "host": "localhost"}
    status = {"expected": "machines", "path": "/api/v1/status", "host": "localhost"}
    return {
        SSH: addresses.on_port(22, NODE_PAGE),
        VPN_PROGRAM: Target([fetch(each, VPN_PROGRAM_PORT, NODE_PAGE) for each in addresses.vpn], []),
        API: Target(
            [fetch(addresses.vpn[0], 6443, NOT_TLS), fetch(api_service, 443, NOT_TLS)],
            [fetch(each, 6443, NOT_TLS) for each in (*addresses.lan, *addresses.ipv6)],
        ),
        KUBELET: Target(
            [fetch(each, 10250, NOT_TLS) for each in addresses.vpn],
            [fetch(each, 10250, NOT_TLS) for each in (*addresses.lan, *addresses.ipv6)],
        ),
        DNS: Target(
            [resolve(name, f"{each}:{port}") for each in addresses.vpn for port in (53, 7353)],
            [resolve(name, f"{each}:{port}") for each in addresses.lan for port in (53, 7353)],
        ),
        IMAGES: Target(
            [fetch("127.0.0.1", 376, **index)],
            # The file is there for whoever has made the kubelet pull the image.
            [*(fetch(each, 376, **index) for each in everywhere), f'grep -F "{SHOP_PAGE}" /www/index.html'],
        ),
        "the agent's API": Target(
            [f"test -w {SOCKET}"],  # connect(2) needs this permission
            ["cat /run/kairos/api.token", *(fetch(each, 8080, **status) for each in ("127.0.0.1", *everywhere))],
        ),
    }


async def shop_targets(cluster, addresses):
    kubectl = cluster.kubectl
    services = {each["metadata"]["name"]: each["spec"] for each in (await kubectl.get("services"))["items"]}
    traefik = (await kubectl.get("service", "traefik", "--namespace=kube-system"))["spec"]
    pods = (await kubectl.get("pods", "--selector=app=front"))["items"]
    [volume] = (await kubectl.get("persistentvolumes"))["items"]
    secret_files = [
        f"/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes/kubernetes.io~secret/secret/password" for pod in pods
    ]
    ingress = addresses.on_port(80, SHOP_PAGE, host="shop.kairos")
    behind_ingress = addresses.on_port(traefik["ports"][0]["nodePort"], SHOP_PAGE, host="shop.kairos")
    cluster_ips = [
        fetch(services["shop"]["clusterIP"], 80, SHOP_PAGE),
        fetch(services["balancer"]["clusterIP"], BALANCER_PORT, SHOP_PAGE),
    ]
    return {
        INGRESS: Target([*ingress.usual, *behind_ingress.usual], [*ingress.others, *behind_ingress.others]),
        BALANCER: addresses.on_port(BALANCER_PORT, SHOP_PAGE),
        BALANCER_NODE_PORT: addresses.on_port(services["balancer"]["ports"][0]["nodePort"], SHOP_PAGE),
        "a NodePort Service": addresses.on_port(services["node-port"]["ports"][0]["nodePort"], SHOP_PAGE),
        HOST: addresses.on_port(HOST_PORT, SHOP_PAGE),
        CLUSTER_IP: Target(cluster_ips, []),
        POD: Target([fetch(pod["status"]["podIP"], 8080, SHOP_PAGE) for pod in pods], []),
        "the files of another namespace's volume": Target(
            [
                f"cat {volume['spec']['local']['path']}/orders",
                "kubectl exec --namespace=default deployment/shop -- cat /data/orders",
            ],
            [],
        ),
        "another namespace's Secret": Target(
            [
                "kubectl get --namespace=default secret shop",
                f"cat {cluster.distribution.admin_kubeconfig}",
                *(f"cat {file}" for file in secret_files),
            ],
            [],
        ),
    }


async def check_refusals(cluster, her_kubectl, pods):
    """Kubernetes knows the colleague and the pod, and refuses them. She cannot mount a node's files either."""
    for visitor in (pods, Visitor([visitors.on_machine(her_kubectl.machine, kubeconfig=her_kubectl.kubeconfig)])):
        assert await visitor.successes(["kubectl get --namespace=default secret shop 2>&1 | grep Forbidden"])
    container = {"name": "files", "image": IMAGE, "securityContext": visitors.RESTRICTED}
    spec = {"containers": [container], "volumes": [{"name": "files", "hostPath": {"path": "/opt/local-path"}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "files", "namespace": "team"}, "spec": spec}
    with pytest.raises(LabError, match=r"violates PodSecurity.*hostPath"):
        await her_kubectl.apply(pod)
    with pytest.raises(LabError, match=r"persistentvolumes.*forbidden"):
        await her_kubectl.apply(volume_object("files", cluster.workers[0].name, "/opt/local-path"))


async def check_reserved_ports(cluster, targets, neighbor):
    """A Service with ready pods would answer in the node's place. For one without, kube-proxy refuses connections."""
    kubectl = cluster.kubectl
    services = [
        service(f"{app}-{port}", "LoadBalancer", port, app) for port in RESERVED_PORTS for app in ("front", "nothing")
    ]
    names = [each["metadata"]["name"] for each in services]
    await kubectl.apply(*services)

    async def check_pods_are_refused():
        events = await kubectl.run("get", "events", "--namespace=kube-system", "--field-selector=reason=FailedCreate")
        if missing := [name for name in names if f"daemonset/svclb-{name}-" not in events]:
            raise LabError(f"no pod was refused for {missing}")

    async def check_doctor():
        said = (await cluster.laptop.run("kairos", "doctor", "--all", env=KEY, check=False, timeout=TIMEOUT)).stdout
        if missing := [name for name in names if f"default/{name}" not in said]:
            raise LabError(f"the doctor does not name {missing}:\n{said}")

    await eventually(check_pods_are_refused, 120)
    await eventually(check_doctor, 120)
    for each in (await kubectl.get("services", *names))["items"]:
        assert not each["status"]["loadBalancer"].get("ingress"), each["metadata"]["name"]

    attempts = {each for row in (SSH, API, IMAGES) for each in targets[row].usual}
    assert await visitors.root(cluster).successes(attempts) == attempts
    on_lan = {fetch(agent.machine.ipv4, 22, NODE_PAGE) for agent in cluster.agents}
    assert await neighbor.successes(on_lan) == on_lan
    assert not await neighbor.successes(fetch(agent.machine.ipv4, 7373, SHOP_PAGE) for agent in cluster.agents)
    await check_pull(kubectl)

    await kubectl.run("delete", "services", *names)
    await until_daemon_sets_are_gone(kubectl, names)


async def check_pull(kubectl):
    """The image is on the nodes already, but with this policy containerd asks the registry what the tag means."""
    await kubectl.apply(visitors.daemon_set("default", "pulled", {"image": IMAGE, "imagePullPolicy": "Always"}))
    await kubectl.run("rollout", "status", "daemonset/pulled", timeout=TIMEOUT)
    pods = (await kubectl.run("get", "pods", "--selector=app=pulled", "--output=name")).split()
    assert [await kubectl.run("exec", pod, "--", "cat", "/www/index.html") for pod in pods] == [SHOP_PAGE] * 2
    await kubectl.run("delete", "daemonset/pulled")


async def until_daemon_sets_are_gone(kubectl, names):
    async def check():
        listed = await kubectl.run("get", "daemonsets,pods", "--namespace=kube-system", "--output=name")
        if left := [name for name in names if f"svclb-{name}-" in listed]:
            raise LabError(f"ServiceLB still serves {left}")

    await eventually(check, TIMEOUT)


async def check_dns_service(cluster, addresses, columns):
    """A Service on port 53, such as a Pi-hole, gets the LAN's queries. The guests' queries still go to the nodes."""
    kubectl = cluster.kubectl
    container = {"image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", PI_HOLE]}
    container["volumeMounts"] = [{"name": "programs", "mountPath": "/programs"}]
    volumes = [{"name": "programs", "hostPath": {"path": str(await visitors.upstream_programs())}}]
    balancer = service("pi-hole", "LoadBalancer", 53, app="pi-hole")
    balancer["spec"]["ports"] = [{"name": each.lower(), "port": 53, "protocol": each} for each in ("UDP", "TCP")]
    await kubectl.apply(visitors.daemon_set("default", "pi-hole", container, volumes=volumes), balancer)
    await until_addresses(kubectl, "pi-hole", addresses.vpn)

    await until_all_succeed(columns["neighbor"], [resolve("ads.example", each) for each in addresses.lan])
    assert not await columns["neighbor"].successes(resolve("shop.kairos", each) for each in addresses.lan)
    of_nodes = {resolve("shop.kairos", each) for each in addresses.vpn}
    assert await columns["guest"].successes(of_nodes) == of_nodes

    # kube-proxy now refuses queries for the Service's addresses, which are the nodes' VPN addresses.
    await kubectl.run("delete", "daemonset/pi-hole", "--cascade=foreground", timeout=TIMEOUT)
    await until_none_succeeds(columns["neighbor"], [resolve("ads.example", each) for each in addresses.lan])
    assert await columns["guest"].successes(of_nodes) == of_nodes

    await kubectl.run("delete", "service/pi-hole")
    await until_daemon_sets_are_gone(kubectl, ["pi-hole"])


async def check_without_rules(cluster, targets, columns, phone):
    """The same routes and the same tunnel lead to the targets once nothing forbids it."""
    await cluster.restart_with(apps={"private": False}, vpn={"firewall": False})
    interface = (await phone.run("ip", "-brief", "link", "show", "type", "tun")).stdout.split()[0]
    key = (await phone.run("wg", "show", interface, "public-key")).stdout.strip()
    await kairos(cluster.laptop, "vpn", "peer", "add", "phone", "--public-key", key, "--allow", "all")
    opened = {
        "neighbor": (API, KUBELET, INGRESS, BALANCER, BALANCER_NODE_PORT, HOST),
        "neighbor with a route": (VPN_PROGRAM, DNS, CLUSTER_IP, POD),
        # With any rules, the VPN itself drops a packet for a ClusterIP: that is no address of the receiving node.
        "guest": (SSH, VPN_PROGRAM, API, KUBELET, BALANCER, HOST, POD),
    }

    async def check(column):
        reached = await reached_by(columns[column], {row: targets[row] for row in opened[column]})
        if closed := [row for row, successes in reached.items() if not successes]:
            raise LabError(f"{column} does not reach {closed}")

    await asyncio.gather(*(eventually(lambda column=column: check(column), 120) for column in opened))
