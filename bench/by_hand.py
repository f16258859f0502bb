"""Compares how long a cluster takes to form with Kairos and by hand: `./run bench by_hand [--engine kubeadm|k3s]`.

Both are timed from the first command until Kubernetes reports every node Ready, on machines that already have the
binaries and images. By hand, addresses and tokens are known in advance, and there is no VPN:

- kubeadm: `kubeadm init`, then `kubeadm join` on all workers at once. A node gets its bridge and routes as soon as
  Kubernetes assigns its pod subnet.
- k3s (the one on the PATH): the server and all agents start at the same moment.

The two ways take turns, in alternating order. The result is the median of the rounds' ratios.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Network
from statistics import median

import click
from kairos_engine_kubeadm.pod_network import CNI_CONFIG, cni_config

from kairos_sdk.engine.manifests import format_manifest
from kairos_testing.agents import Network, launch
from kairos_testing.kubernetes import Distribution, fetch_kubernetes
from kairos_testing.lab import Lab, LabError, Machine

CLUSTER_TIMEOUT = 300.0
"""Seconds for a cluster to form."""

TOKEN = "byhand.0123456789abcdef"

_NODE = '{.metadata.name} {.spec.podCIDR} {.status.conditions[?(@.type=="Ready")].status}{"\\n"}'
_KUBELET = """cd /var/lib/kubelet; until [ -s config.yaml ]; do sleep 0.2; done
exec kubelet --config=config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf"""


class Nodes:
    """Tracks the cluster's nodes with one `kubectl get --watch` on the master. Polling would use too much CPU."""

    def __init__(self, machines: Sequence[Machine], kubectl: str, kubeconfig: str) -> None:
        self._machines = machines
        watch = f"{kubectl} --kubeconfig={kubeconfig} get nodes --watch --output='jsonpath={_NODE}'"
        self._script = f"while sleep 1; do [ -e {kubeconfig} ] && {watch} 2>/dev/null; done"

    async def start(self) -> None:
        """Start the watch on every machine, since any may become the master."""
        for machine in self._machines:
            await machine.start("sh", "-c", self._script, log="nodes")

    def seen(self) -> dict[str, tuple[str, bool]]:
        """Return the pod subnet of each node, and whether it is Ready."""
        text = "".join((machine.directory / "log/nodes.log").read_text() for machine in self._machines)
        rows = (line.split(" ") for line in text.splitlines())
        return {row[0]: (row[1], row[2] == "True") for row in rows if len(row) == 3}

    async def until_ready(self) -> None:
        """Wait until all nodes are Ready."""
        while sum(is_ready for _, is_ready in self.seen().values()) < len(self._machines):  # noqa: ASYNC110
            await asyncio.sleep(0.1)


Start = Callable[[Sequence[Machine], Nodes, Distribution | None], Awaitable[None]]


async def by_kairos(machines: Sequence[Machine], nodes: Nodes, kubernetes: Distribution | None) -> None:
    """Form the cluster with Kairos: start an agent on every machine concurrently."""
    if kubernetes is None:
        await launch(machines, Network.new(len(machines)))
    else:
        sections = {"kubeadm": kubernetes.settings()}
        await launch(machines, Network.new(len(machines)), sections=sections, plugins={"engine": "kubeadm"})


async def by_hand(machines: Sequence[Machine], nodes: Nodes, kubernetes: Distribution | None) -> None:
    """Form the cluster without Kairos: set up the first machine as master and the others as workers."""
    master, *workers = machines
    if kubernetes is None:
        await master.start("k3s", "server", f"--token={TOKEN}", f"--node-ip={master.ipv4}")
        for worker in workers:
            server = f"--server=https://{master.ipv4}:6443"
            await worker.start("k3s", "agent", server, f"--token={TOKEN}", f"--node-ip={worker.ipv4}")
        return
    for machine in machines:
        await machine.run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.bridge.bridge-nf-call-iptables=1")
        await machine.start("sh", "-c", _KUBELET, log="kubelet")
    master.path("/run/kubeadm.yaml").write_text(init_config(master, kubernetes))
    await master.run("kubeadm", "init", "--config=/run/kubeadm.yaml", timeout=CLUSTER_TIMEOUT)
    join = (
        "kubeadm",
        "join",
        f"{master.ipv4}:6443",
        f"--token={TOKEN}",
        "--discovery-token-unsafe-skip-ca-verification",
    )
    await asyncio.gather(
        *(worker.run(*join, timeout=CLUSTER_TIMEOUT) for worker in workers),
        *(connect_pods(machine, machines, nodes) for machine in machines),
    )


def init_config(master: Machine, kubernetes: Distribution) -> str:
    """Return a kubeadm configuration with the same settings that the Kairos run uses."""
    settings = kubernetes.settings()
    version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    init = {
        "kind": "InitConfiguration",
        "bootstrapTokens": [{"token": TOKEN}],
        "localAPIEndpoint": {"advertiseAddress": master.ipv4},
        "nodeRegistration": {"imagePullPolicy": settings["pull_policy"], "taints": []},
        "patches": {"directory": settings["patches"]},
    }
    cluster = {"kind": "ClusterConfiguration", "kubernetesVersion": kubernetes.version, **settings["cluster"]}
    cluster["networking"] = {"podSubnet": "10.244.0.0/16"}
    kubelet = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
    proxy = {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"}
    return format_manifest(
        [version | init, version | cluster, kubelet | settings["kubelet"], proxy | settings["proxy"]]
    )


async def connect_pods(machine: Machine, machines: Sequence[Machine], nodes: Nodes) -> None:
    """Once a node has a pod subnet, create its pod bridge and add routes to that subnet on the other nodes."""
    while not (subnet := nodes.seen().get(machine.name, ("",))[0]):  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    machine.path(CNI_CONFIG).parent.mkdir(parents=True, exist_ok=True)
    machine.path(CNI_CONFIG).write_text(cni_config(IPv4Network(subnet), 1500))
    for other in machines:
        if other is not machine:
            await other.run("ip", "route", "add", subnet, "via", machine.ipv4)


async def timed(count: int, start: Start, kubernetes: Distribution | None) -> float:
    """Return the seconds from the start until all nodes are Ready. Raises LabError."""
    async with Lab(count, containers=True) as lab:
        if kubernetes is None:
            nodes = Nodes(lab.machines, "k3s kubectl", "/etc/rancher/k3s/k3s.yaml")
        else:
            nodes = Nodes(lab.machines, "kubectl", "/etc/kubernetes/admin.conf")
            await asyncio.gather(*map(kubernetes.install, lab.machines))
        await nodes.start()
        began = time.monotonic()
        try:
            async with asyncio.timeout(CLUSTER_TIMEOUT):
                await asyncio.gather(start(lab.machines, nodes, kubernetes), nodes.until_ready())
        except TimeoutError:
            raise LabError(
                f"the cluster of {count} nodes was not ready within {CLUSTER_TIMEOUT:g} s: {nodes.seen()}"
            ) from None
        return time.monotonic() - began


async def measure(count: int, rounds: int, kubernetes: Distribution | None) -> None:
    """Form clusters with Kairos and by hand in turn, and print the median times."""
    pairs = []
    for number in range(rounds):
        starts = (by_kairos, by_hand) if number % 2 else (by_hand, by_kairos)
        took = {start: await timed(count, start, kubernetes) for start in starts}
        hand = took[by_hand]
        kairos = took[by_kairos]
        pairs.append((hand, kairos, kairos / hand))
        click.echo(
            f"round {number + 1}: manual setup took {hand:.1f} s, Kairos took {kairos:.1f} s, ratio "
            f"{kairos / hand:.2f}",
            err=True,
        )
    hand, kairos, ratio = map(median, zip(*pairs, strict=True))
    click.echo(f"median setup times: manual {hand:.1f} s, Kairos {kairos:.1f} s, ratio {ratio:.2f}")


@click.command()
@click.option("--engine", type=click.Choice(["kubeadm", "k3s"]), help="Default: k3s if it is on the PATH.")
@click.option("--nodes", default=3, show_default=True, help="Machines in the cluster.")
@click.option("--rounds", default=3, show_default=True, help="Clusters to form in each way.")
def main(engine: str | None, nodes: int, rounds: int) -> None:
    """Measure how much longer a cluster takes to form with Kairos than by hand."""
    has_k3s = shutil.which("k3s") is not None
    if engine == "k3s" and not has_k3s:
        raise click.UsageError("k3s is not on the PATH. Install it, or use --engine kubeadm.")
    asyncio.run(measure(nodes, rounds, None if has_k3s and engine != "kubeadm" else fetch_kubernetes()))


if __name__ == "__main__":
    main()
