"""Measures how a worker recovers when its master fails: `./run bench failover [--engine kubeadm|k3s] [--follower]`.

Three masters, a worker and a laptop form the demo's cluster. The worker is made to use the master whose controller
manager leads, which is the worst case, or with `--follower` another one. That master loses power. Timed from then are
a request with the laptop's saved kubeconfig, and a Service that is created after the power cut and used on the worker.
"""

from __future__ import annotations

import asyncio
import time

import click

from kairos_testing.agents import Network
from kairos_testing.demo import DemoOptions, DemoResult, run_demo
from kairos_testing.demo.engines import choose_engine
from kairos_testing.demo.laptop import KUBECONFIG, LAPTOP
from kairos_testing.kubernetes import Kubectl, Workload
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine

TIMEOUT = 300.0

SETTLE = 30.0
"""Seconds for a worker to stop using masters that reject it, and to restart its watches."""


async def use_only(worker: Machine, others: list[str]) -> None:
    """Block the given API servers briefly, so that the worker reconnects to a different API server."""
    rule = f"ip daddr {{ {', '.join(others)} }} tcp dport 6443 reject with tcp reset"
    await worker.run("nft", f"table ip pin {{ chain output {{ type filter hook output priority 0; {rule}; }}; }}")
    for address in others:
        await worker.run("ss", "--kill", "dst", address, "dport", "=", ":6443")
    await asyncio.sleep(SETTLE)
    await worker.run("nft", "delete table ip pin")


async def cut_power(lab: Lab, result: DemoResult, *, follower: bool) -> None:
    """Cut the power of the master that the worker uses, and print how long the recovery takes."""
    machines = {machine.name: machine for machine in lab.machines}
    [worker] = [machines[node.name] for node in result.nodes if node.role == "worker"]
    masters = {node.name: node.vpn_ip for node in result.nodes if node.role != "worker"}
    kubectl = Kubectl(machines[LAPTOP], KUBECONFIG, ("kubectl", "--request-timeout=3s"))
    lease = await kubectl.get("lease", "kube-controller-manager", "--namespace=kube-system")
    leader = lease["spec"]["holderIdentity"].partition("_")[0]
    lost = next(name for name in masters if (name != leader) == follower)
    await use_only(worker, [address for name, address in masters.items() if name != lost])

    await machines[lost].power_off()
    began = time.monotonic()
    await eventually(kubectl.nodes, TIMEOUT)
    click.echo(f"{time.monotonic() - began:5.1f} s  the saved kubeconfig works")
    address = await eventually(lambda: Workload(kubectl).add_service("new"), TIMEOUT)

    async def request() -> None:
        await worker.run("timeout", "0.5", "bash", "-c", f"exec 3<>/dev/tcp/{address}/80")

    await eventually(request, TIMEOUT)
    click.echo(f"{time.monotonic() - began:5.1f} s  a new Service works on the worker")


@click.command()
@click.option("--engine", default="kubeadm", show_default=True, type=click.Choice(["kubeadm", "k3s"]))
@click.option("--follower", is_flag=True, help="Power off a master whose controller manager is not the leader.")
def main(engine: str, follower: bool) -> None:
    """Measure how soon a cluster works again after a master loses power."""
    try:
        wish = DemoOptions(
            Network.new(4, 2), 4, TIMEOUT, engine=choose_engine(engine, 3, 1, lambda *_: None, click.echo)
        )
        asyncio.run(run_demo(wish, lambda _: None, lambda lab, result: cut_power(lab, result, follower=follower)))
    except LabError as error:
        raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    main()
