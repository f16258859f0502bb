"""Ways into real Kubernetes: forwards to Services, an exposing pod, LoadBalancer addresses, and zones."""

import asyncio
import sys
from pathlib import Path

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.lab.site import add_site
from tests.system.applications.kairos_pods import use_kairos_of_the_host
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1200)]

AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "", sys.base_prefix)
FETCH = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], timeout=5)
connection.request("GET", "/")
print(connection.getresponse().read().split()[-1].decode())
"""
ZONE = "topology.kubernetes.io/zone"


async def until(observe, is_right, timeout=150):
    """Wait until an observation is right, and return it."""

    async def check():
        if not is_right(seen := await observe()):
            raise LabError(f"found {seen}")
        return seen

    return await eventually(check, timeout)


async def page_from(machine, address, nodes=None):
    """Wait until a pod, on one of these nodes if any are given, answers at an address. Return its node."""

    async def fetch():
        return (await machine.run(sys.executable, "-S", "-c", FETCH, address)).stdout.strip()

    return await until(fetch, lambda node: nodes is None or node in nodes)


async def add_load_balancer(cluster, name, port, **spec):
    spec = {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": port, "targetPort": 80}], **spec}
    await cluster.kubectl.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})


async def until_addresses(cluster, name, wanted):
    async def addresses():
        status = (await cluster.kubectl.get("service", name))["status"]
        return {each["ip"] for each in status["loadBalancer"].get("ingress", ())}

    await until(addresses, set(wanted).__eq__)


async def until_finding(cluster, text):
    async def doctor():
        return (await cluster.masters[0].machine.run("kairos", "doctor", check=False, timeout=TIMEOUT)).stdout

    await until(doctor, lambda output: text in " ".join(output.split()))


@pytest.mark.remedy("kubectl edit")
async def test_applications_are_reached_by_load_balancer_forward_and_exposing_pod(forks):
    """One cluster serves all steps, since forming it takes most of the time."""
    async with cluster_of(forks, 3, elects=False, p2p={"site": "home"}) as cluster:
        addresses = {agent.name: (await agent.status())["me"]["address"] for agent in cluster.agents}
        for check in (check_zones, check_load_balancers, check_exposing_pod, check_pod_and_node_failures):
            await check(cluster, addresses)
            print(f"{check.__name__} has passed", flush=True)


async def check_zones(cluster, _addresses):
    async def zones():
        nodes = (await cluster.kubectl.get("nodes"))["items"]
        return {each["metadata"]["name"]: each["metadata"]["labels"].get(ZONE) for each in nodes}

    wanted, (first, second) = {agent.name: "home" for agent in cluster.agents}, cluster.workers
    await until(zones, wanted.__eq__)
    await cluster.kubectl.run("label", "node", first.name, "--overwrite", f"{ZONE}=mine")
    await cluster.kubectl.run("label", "node", second.name, f"{ZONE}-")
    await until(zones, (wanted | {first.name: "mine"}).__eq__)


async def check_load_balancers(cluster, addresses):
    await add_load_balancer(cluster, "foreign", 8001, loadBalancerClass="example.com/other")
    await add_load_balancer(cluster, "front", 8000)
    await until_addresses(cluster, "front", addresses.values())
    for address in addresses.values():
        await page_from(cluster.laptop, f"{address}:8000")
    for name, port in (("second", 8000), ("ssh", 22), ("gossip", 7373), ("kubelet", 10250)):
        await add_load_balancer(cluster, name, port)
    await until_finding(cluster, "default/kubelet has no address: the nodes themselves use port 10250")
    await until_finding(cluster, "default/second has no address: the Service default/front has TCP port 8000")
    for name in ("foreign", "second", "ssh", "gossip", "kubelet"):
        await until_addresses(cluster, name, ())

    editor = {"KUBE_EDITOR": "sed -i s/10250/8003/", "KUBECONFIG": "/etc/kubernetes/admin.conf"}
    await cluster.masters[0].machine.run("kubectl", "edit", "service", "kubelet", "-n", "default", env=editor)
    await until_addresses(cluster, "kubelet", addresses.values())

    await add_load_balancer(cluster, "front", 8003)  # the older Service
    await until_finding(cluster, "default/front has no address: the Service default/kubelet has TCP port 8003")
    await until_addresses(cluster, "front", ())
    await until_addresses(cluster, "second", addresses.values())  # it has the port that the other has given up
    await page_from(cluster.laptop, f"{addresses[cluster.workers[0].name]}:8003")
    await add_load_balancer(cluster, "front", 8004)
    await until_addresses(cluster, "front", addresses.values())

    with pytest.raises(LabError, match="the nodes need TCP port 6443 for Kubernetes"):
        await add_load_balancer(cluster, "front", 6443)

    node = cluster.workers[0].name
    await cluster.kubectl.run("label", "pod", (await cluster.workload.pods())[node].name, "chosen=yes")
    await add_load_balancer(cluster, "local", 8002, selector={"chosen": "yes"}, externalTrafficPolicy="Local")
    await until_addresses(cluster, "local", [addresses[node]])
    await page_from(cluster.laptop, f"{addresses[node]}:8002", [node])


async def check_exposing_pod(cluster, _addresses):
    """The pod and a machine behind another router form a network of their own, and meet at a relay."""
    public, kubectl = await cluster.add_computer("public"), cluster.kubectl
    await public.start("kairos", "relay", log="relay")
    visitor, relay = await add_site(cluster.lab, "office"), f"{public.ipv4}:443"
    joining = ("--relay", relay, "--bootstrap", relay, "--token", Network.new(1).token)
    manifest = await kairos(public, "expose", "web.default:80", "--name=shop", "--manifest", "--image=x", *joining)
    secret, deployment = yaml.safe_load_all(manifest)
    await kubectl.run("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted")
    cluster.laptop.path("/run/manifest.yaml").write_text(manifest)
    await kubectl.run("apply", "--filename=/run/manifest.yaml", "--dry-run=server", "--warnings-as-errors")
    use_kairos_of_the_host(deployment)
    await kubectl.apply(secret, deployment)

    await visitor.start(
        *AS_NOBODY, "kairos", "forward", "shop:80", "--listen=8000", "--timeout=0", *joining, log="forward"
    )
    try:
        await page_from(visitor, "127.0.0.1:8000")
        assert "CapEff:\t0000000000000000" in await kubectl.run(
            "exec", "deploy/kairos-expose-shop", "--", "cat", "/proc/1/status"
        )
        await kubectl.run("delete", "pods", "--selector=kairos.io/expose=shop", timeout=TIMEOUT)
        await page_from(visitor, "127.0.0.1:8000")
    finally:
        print(await kubectl.run("logs", "deploy/kairos-expose-shop"))
    await kubectl.run("delete", "secrets,deployments", "--selector=kairos.io/expose=shop")


async def check_pod_and_node_failures(cluster, addresses):
    guest, workers = await cluster.add_computer("guest"), {agent.name: agent for agent in cluster.workers}
    Agent(guest).configure(cluster.laptop.path(CONFIG).read_text())
    guest.path(CONFIG).chmod(0o644)
    guest.path(CONFIG).parent.chmod(0o755)
    session = {"XDG_RUNTIME_DIR": "/run/user"}
    await guest.run("install", "-d", "-m700", "-o65534", "/run/user")
    await guest.start(*AS_NOBODY, "kairos", "bridge", "--config", CONFIG, env=session, log="bridge")
    await until(lambda: guest.run(*AS_NOBODY, "kairos", "open", env=session), bool)

    async def select(node):
        await cluster.kubectl.run("label", "pod", (await cluster.workload.pods())[node].name, "tier=back")

    spec = {
        "clusterIP": "None",
        "selector": {"tier": "back"},
        "ports": [{"name": "http", "port": 81, "targetPort": 80}],
    }
    await cluster.kubectl.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "back"}, "spec": spec})
    forward = ("kairos", "forward", "svc/back:81", "-n", "default", "--listen=8000", "--timeout=5m")
    await guest.start(*AS_NOBODY, *forward, env=session, log="forward")
    first, second = workers
    await select(first)
    await page_from(guest, "127.0.0.1:8000", [first])
    await cluster.kubectl.run("delete", "pods", "--selector=tier=back", timeout=TIMEOUT)
    await select(second)
    await page_from(guest, "127.0.0.1:8000", [second])

    await eventually(lambda: cluster.workload.fetch(first, addresses[first]), TIMEOUT)  # its new pod is ready
    await select(first)
    used = await page_from(guest, "127.0.0.1:8000")
    await workers[used].machine.power_off()
    await asyncio.gather(
        page_from(guest, "127.0.0.1:8000", workers.keys() - {used}),
        until_addresses(cluster, "second", set(addresses.values()) - {addresses[used]}),
    )


async def test_a_forward_follows_the_pods_while_kubernetes_is_stopped_on_any_one_master(forks):
    async with cluster_of(forks, 3, masters=3) as cluster:

        async def select(master):
            spec = {"selector": {"node": master.name}, "ports": [{"port": 80}]}
            kubectl, pod = cluster.kubectl, (await cluster.workload.pods())[master.name]
            await kubectl.run("label", "pod", pod.name, "--overwrite", f"node={master.name}")
            await kubectl.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "back"}, "spec": spec})

        async def move_to(master):
            await eventually(lambda: select(master), TIMEOUT)  # etcd may be electing a leader
            await page_from(cluster.laptop, "127.0.0.1:8000", [master.name])

        await cluster.laptop.start("kairos", "forward", "svc/back:80", "--listen=8000", "--timeout=5m", log="forward")
        await move_to(cluster.masters[0])
        for number, stopped in enumerate(cluster.masters):
            await kairos(stopped.machine, "engine", "stop")
            await move_to(cluster.masters[number - 1])
            await kairos(stopped.machine, "engine", "start")
            await cluster.until_working()
