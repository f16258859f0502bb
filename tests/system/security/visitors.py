"""The people and programs of the table "Who reaches what" in security.md, each as shells that try to reach things."""

import asyncio
import shlex
import shutil
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from kairos_testing.kubernetes import Kubectl, fetch_kubernetes
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab.hosting import Hosting
from tests.system.real_cluster import TIMEOUT, kairos
from tests.system.vpn.test_wireguard_guests import join

PATIENCE = 8
"""Seconds that an attempt waits for an answer. Each "no" that comes from a dropped packet takes this long."""

KUBECTL = "/usr/local/bin/kubectl"
"""The kit's kubectl on machines."""

TOOLS = "/tools"
"""The volume with kubectl in pods."""

NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")

RESTRICTED = {
    "runAsNonRoot": True,
    "runAsUser": 1000,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}

Shell = Callable[[str], Awaitable[str]]


@dataclass(frozen=True)
class Visitor:
    """Someone who can run scripts in one or more places. A script's `kubectl` has the visitor's credentials."""

    shells: Sequence[Shell]

    async def successes(self, attempts):
        """Run shell commands at the same time, and return those that succeed in at least one place."""
        attempts = list(attempts)
        script = "".join(f"({each}) >/dev/null 2>&1 && echo {number} &\n" for number, each in enumerate(attempts))
        outputs = await asyncio.gather(*(shell(f"{script}wait") for shell in self.shells))
        return {attempts[int(number)] for output in outputs for number in output.split()}


def fetch(address, port, expected, path="/", host=""):
    """Return a command that succeeds if an HTTP response, or wget's message about its status, has the expected text."""
    if ":" in address:
        address = f"[{address}]"
    header = f"--header 'Host: {host}' " if host else ""
    wget = f"busybox wget -Y off -qO- {header}http://{address}:{port}{path}"
    return f"busybox timeout {PATIENCE} {wget} 2>&1 | grep -qF {shlex.quote(expected)}"


def resolve(name, server):
    """Return a command that succeeds if a DNS server has an address for a name."""
    return f"busybox timeout {PATIENCE} busybox nslookup -type=a {name} {server} | grep -q ^Name:"


def install_busybox(machine):
    """Machines use the same programs as pods, so that one attempt means the same everywhere."""
    shutil.copy(fetch_busybox(), machine.path("/usr/local/bin/busybox"))


def on_machine(machine, user=(), kubeconfig=""):
    kubectl = f'{KUBECTL} --kubeconfig={kubeconfig} "$@"' if kubeconfig else "false"

    async def shell(script):
        command = (*user, "sh", "-c", f"kubectl() {{ {kubectl}; }}\n{script}")
        return (await machine.run(*command, timeout=TIMEOUT)).stdout

    return shell


def in_pod(kubectl, namespace, name):
    async def shell(script):
        command = ("sh", "-c", f'kubectl() {{ {TOOLS}/kubectl "$@"; }}\n{script}')
        return await kubectl.run("exec", f"--namespace={namespace}", name, "--", *command, timeout=TIMEOUT)

    return shell


async def add_computer(cluster, name):
    computer = await cluster.add_computer(name)
    install_busybox(computer)
    return computer


async def add_stranger(cluster):
    """Give the nodes public addresses too. Return a host on the internet, and those addresses."""
    hosting = await Hosting.start(cluster.lab)
    public = [await hosting.add_public_device(agent.machine) for agent in cluster.agents]
    computer = await hosting.add_server("stranger")
    install_busybox(computer)
    for each in public:
        for address in (each.ipv4, each.ipv6):
            await computer.run("ping", "-c1", "-w20", address)
    return Visitor([on_machine(computer)]), public


async def add_neighbor(cluster):
    return Visitor([on_machine(await add_computer(cluster, "neighbor"))])


async def add_neighbor_with_route(cluster):
    """Each node is the gateway of one machine."""
    shells = []
    for agent in cluster.agents:
        computer = await add_computer(cluster, f"behind-{agent.name}")
        await computer.run("ip", "route", "replace", "default", "via", agent.machine.ipv4)
        shells.append(on_machine(computer))
    return Visitor(shells)


async def add_guest(cluster, name, *options):
    """Return a WireGuard guest. Its machine is in the lab's only LAN, so only the tunnel's own packets may go there."""
    computer = await add_computer(cluster, name)
    text = await kairos(cluster.laptop, "vpn", "peer", "add", name, "--generate-key", "--keepalive", "5", *options)
    await join(computer, await _with_all_routes(cluster, text))
    interface = (await computer.run("ip", "-brief", "link", "show", "type", "tun")).stdout.split()[0]
    await computer.run("wg", "set", interface, "fwmark", "51")
    await computer.run("sysctl", "-w", "net.ipv4.conf.all.rp_filter=2")
    for family in ("-4", "-6"):
        await computer.run("ip", family, "route", "add", "default", "dev", interface, "table", "51")
        await computer.run("ip", family, "rule", "add", "not", "fwmark", "51", "table", "51")
    return computer


async def _with_all_routes(cluster, text):
    """Edit a guest's file, as its owner can: a worker gets the packets for its pods, and the master all others."""
    routes = {cluster.masters[0]: "0.0.0.0/0"}
    for worker in cluster.workers:
        routes[worker] = (await cluster.kubectl.get("node", worker.name))["spec"]["podCIDR"]
    for agent, network in routes.items():
        line = f"AllowedIPs = {(await agent.status())['me']['address']}/32"
        assert line in text, f"the guest's file lacks {agent.name}"
        text = text.replace(line, f"{line}, {network}")
    return text


async def add_pods(cluster):
    await cluster.kubectl.run("create", "namespace", "other")
    return Visitor(await _start_pods(cluster, cluster.kubectl, "other", {"image": BUSYBOX, "imagePullPolicy": "Never"}))


async def add_colleague(cluster, image):
    """Return a colleague, and her kubectl. She is a guest that may reach the API, and runs this image on every node."""
    await cluster.kubectl.run("create", "namespace", "team")
    await cluster.kubectl.run("label", "namespace", "team", "pod-security.kubernetes.io/enforce=restricted")
    computer = await add_guest(cluster, "alice", "--allow", f"{cluster.masters[0].name}:6443/tcp")
    text = await kairos(cluster.laptop, "get-kubeconfig", "--user", "alice", "--role", "edit", "--namespace", "team")
    kubectl = Kubectl.with_kubeconfig(computer, text)
    await eventually(lambda: kubectl.get("pods", "--namespace=team"), TIMEOUT)
    pods = await _start_pods(cluster, kubectl, "team", {"image": image, "securityContext": RESTRICTED})
    return Visitor([on_machine(computer, kubeconfig=kubectl.kubeconfig), *pods]), kubectl


def local_user(cluster):
    return Visitor([on_machine(agent.machine, NOBODY) for agent in cluster.agents])


def root(cluster):
    master = on_machine(cluster.masters[0].machine, kubeconfig=cluster.distribution.admin_kubeconfig)
    return Visitor([master, *(on_machine(agent.machine) for agent in cluster.workers)])


def daemon_set(namespace, name, container, **pod):
    """Return a DaemonSet that also runs on masters."""
    spec = {
        "containers": [{"name": name, "resources": {"requests": {"cpu": "50m"}}, **container}],
        "terminationGracePeriodSeconds": 1,
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
        **pod,
    }
    labels = {"app": name}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}},
    }


async def upstream_programs():
    """Return a directory with kubectl and CoreDNS, which run in the kit's images on any engine."""
    return (await asyncio.to_thread(fetch_kubernetes)).prefix / "bin"


async def _start_pods(cluster, kubectl, namespace, container):
    mount = {"name": "tools", "mountPath": TOOLS}
    container = {"command": ["sleep", "2147483647"], "volumeMounts": [mount], **container}
    await kubectl.apply(daemon_set(namespace, "shell", container, volumes=[{"name": "tools", "emptyDir": {}}]))
    await kubectl.run("rollout", "status", f"--namespace={namespace}", "daemonset/shell", timeout=TIMEOUT)
    pods = (await kubectl.get("pods", f"--namespace={namespace}"))["items"]
    machines = {agent.name: agent.machine for agent in cluster.agents}
    for pod in pods:
        volume = f"/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes/kubernetes.io~empty-dir/tools"
        await machines[pod["spec"]["nodeName"]].run("cp", str(await upstream_programs() / "kubectl"), volume)
    return [in_pod(kubectl, namespace, pod["metadata"]["name"]) for pod in pods]
