"""Forms a Kubernetes cluster from real agents, with an administrator's laptop beside it.

The engine is kubeadm, unless `./run test acceptance` selects another.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import yaml

from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.kubernetes import (
    Kubectl,
    Workload,
    fetch_kubernetes,
    selected_distribution,
)
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import AnyDistribution
from kairos_testing.lab import ForkServer, Lab, LabError, Machine
from kairos_testing.lab.link import ipv4_of

TIMEOUT = 400.0
"""Seconds for one step. The longest takes a minute on two idle CPUs, and other tests share them."""

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
NO_VPN = {"vpn": {"create": False, "use": False}}
ELASTIC_IP = ipv4_of(200)


async def kairos(machine: Machine, *words: str) -> str:
    return (await machine.run("kairos", *words, env=KEY, timeout=TIMEOUT)).stdout


async def kairos_with_plan(machine: Machine, *words: str) -> str:
    """Run an operation without its question, and return all that it has printed."""
    done = await machine.run("kairos", *words, "--yes", env=KEY, check=False, timeout=3 * TIMEOUT)
    output = f"$ kairos {' '.join(words)}\n{done.stderr}{done.stdout}"
    assert done.code == 0, output
    return output


def are_ready(seen):
    return all(status["me"]["engine"] == "ready" for status in seen)


@dataclass
class Cluster:
    """The first master comes first in `masters`. `kubectl` runs on the laptop, with the kubeconfig it got at first."""

    laptop: Machine
    masters: list[Agent]
    workers: list[Agent]
    kubectl: Kubectl
    workload: Workload
    add_computer: Callable[[str], Awaitable[Machine]]
    lab: Lab | None = None
    distribution: AnyDistribution | None = None

    @property
    def agents(self):
        return [*self.masters, *self.workers]

    async def until_working(self, agents=None):
        """Wait until Kairos reports these nodes ready, and their pods reach each other, a Service and its DNS name."""
        agents = agents or self.agents
        await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        await self.workload.until_answering([agent.name for agent in agents], TIMEOUT)

    async def connect(self):
        """Fetch the kubeconfig again, as an administrator does after the masters have changed."""

        async def fetch():
            kubectl = Kubectl.with_kubeconfig(self.laptop, await kairos(self.laptop, "get-kubeconfig"))
            await kubectl.nodes()
            return kubectl

        self.kubectl = self.workload.kubectl = await eventually(fetch, TIMEOUT)

    async def restart_with(self, **p2p):
        """Restart the agents with these settings added to sections of `p2p`, and wait until the cluster works."""
        for agent in self.agents:
            config = yaml.safe_load(agent.machine.path(CONFIG).read_text())
            for section, settings in p2p.items():
                config["p2p"].setdefault(section, {}).update(settings)
            await agent.stop()
            agent.configure("#cloud-config\n" + yaml.safe_dump(config))
            await agent.start()
        await self.until_working()

    async def uid(self):
        return (await self.kubectl.get("namespace", "kube-system"))["metadata"]["uid"]

    async def containers(self):
        pods = (await self.kubectl.get("pods", "--all-namespaces"))["items"]
        return {(each["name"], each["containerID"]) for pod in pods for each in pod["status"]["containerStatuses"]}

    async def in_pod(self, agent, script):
        pod = (await self.workload.pods())[agent.name]
        return await self.kubectl.run("exec", pod.name, "--", "sh", "-c", script, timeout=TIMEOUT)

    async def etcd_members(self, master):
        """Ask the master's etcd directly. Its mirror Pod, which `kubectl exec` needs, can be missing after a join."""
        etcdctl = (await asyncio.to_thread(fetch_kubernetes)).prefix / "bin/etcdctl"
        pki = "/etc/kubernetes/pki/etcd"
        tls = (f"--cacert={pki}/ca.crt", f"--cert={pki}/peer.crt", f"--key={pki}/peer.key")
        listed = await master.machine.run(str(etcdctl), *tls, "--command-timeout=60s", "member", "list", timeout=90)
        return sorted(line.split(", ")[2] for line in listed.stdout.splitlines())


@asynccontextmanager
async def logs_on_failure(lab: Lab) -> AsyncIterator[None]:
    """Print the end of each agent's log for the report of a failed test, because the lab deletes its files."""
    try:
        yield
    except BaseException:
        for log in sorted(lab.directory.glob("*/log/kairos.log")):
            lines = log.read_text(errors="replace").splitlines()[-100:]
            print(f"--- {log.relative_to(lab.directory)}", *lines, sep="\n")
        raise


@asynccontextmanager
async def pods_on_failure(kubectl: Kubectl) -> AsyncIterator[None]:
    """Print the nodes, the pods and the warnings of Kubernetes for the report of a failed test."""
    try:
        yield
    except Exception:
        for what in (("nodes,pods", "--output=wide"), ("events", "--field-selector=type=Warning")):
            try:
                print(await kubectl.run("get", "--all-namespaces", *what))
            except LabError as error:
                print(error)
        raise


@asynccontextmanager
async def cluster_of(
    forks: ForkServer, nodes: int, masters: int = 1, systemd: bool = False, distribution=None, **blocks
) -> AsyncIterator[Cluster]:
    """Form a cluster from the output of `kairos create-config`, and deploy the workload; `blocks` change that file.

    `elects` is as in `Distribution.sections`. `phrase` is the recovery phrase of an existing operator key.
    """
    elects, phrase = blocks.pop("elects", True), blocks.pop("phrase", None)
    distribution = distribution or await asyncio.to_thread(selected_distribution)
    async with Lab(nodes, forks=forks, containers=True, systemd=systemd) as lab, logs_on_failure(lab):

        async def add_computer(name):
            computer = await lab.add(name)
            distribution.install_kubectl(computer)
            return computer

        machines, laptop = list(lab.machines), await add_computer("laptop")
        await asyncio.gather(*map(distribution.install, machines))
        if phrase:
            await laptop.run("sh", "-c", 'echo "$PHRASE" | kairos operator recover', env={**KEY, "PHRASE": phrase})
        p2p = yaml.safe_load(await kairos(laptop, "create-config", "--nodes", str(nodes)))["p2p"] | blocks.pop(
            "p2p", {}
        )
        p2p.setdefault("dns", None)  # the product's default, instead of the test kit's
        network = Network(nodes, masters - 1, p2p.pop("network_token"))
        Agent(laptop).configure(network.cloud_config(**p2p))
        await laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        sections = distribution.sections(elects=elects) | blocks
        agents = [Agent(machine) for machine in machines]
        for agent in agents:
            agent.configure(network.cloud_config(sections=sections, plugins={"engine": distribution.engine}, **p2p))
            await (install_next_to_the_kubelet_package(agent.machine) if systemd else agent.start())
        seen = await until(agents, lambda seen: all(each["me"]["role"] for each in seen), TIMEOUT, "roles")
        roles = {status["me"]["name"]: status["me"]["role"] for status in seen}
        agents.sort(key=lambda agent: roles[agent.name])
        if "kubevip" in blocks:  # kube-vip's job; its image is not available
            await agents[0].machine.run("ip", "address", "add", f"{ELASTIC_IP}/32", "dev", "eth0")
        await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")
        kubectl = Kubectl.with_kubeconfig(laptop, await eventually(lambda: kairos(laptop, "get-kubeconfig"), TIMEOUT))
        workload = Workload(kubectl)
        cluster = Cluster(
            laptop, agents[:masters], agents[masters:], kubectl, workload, add_computer, lab, distribution
        )
        await eventually(cluster.workload.deploy, TIMEOUT)
        await cluster.until_working()
        yield cluster


async def install_next_to_the_kubelet_package(machine):
    """The kubeadm package has a drop-in that replaces the command of the kubelet's unit."""
    drop_in = machine.path("/run/systemd/system/kubelet.service.d/10-kubeadm.conf")
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nExecStart=\nExecStart=/bin/false\n")
    await kairos(machine, "install")
