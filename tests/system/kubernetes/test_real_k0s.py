"""What only k0s does: a cluster whose nodes must restart for their load balancer, and a kubelet's own directory."""

import asyncio
import re
import signal
from functools import partial
from ipaddress import ip_address, ip_network

import pytest
from kairos_engine_k0s.former_cluster import CNI_CONFIG

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.kubernetes import selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, cluster_of, kairos

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

KUBELET = "/var/lib/kubelet"
AUTHORITY = "/var/lib/k0s/pki/ca.crt"


async def join_after_a_foreign_k0s(cluster):
    """Return a new worker, whose agent has first left the k0s of somebody else alone."""
    machine = await cluster.lab.add("taken")
    await cluster.distribution.install(machine)
    foreign = await machine.start("/usr/local/bin/k0s", "controller")
    await eventually(partial(machine.run, "/usr/local/bin/k0s", "kubectl", "get", "namespace", "default"), TIMEOUT)
    authority = machine.path(AUTHORITY).read_text()
    agent = Agent(machine)
    agent.configure(cluster.masters[0].machine.path(CONFIG).read_text())
    await agent.start()
    [seen] = await until([agent], lambda seen: seen[0]["me"]["engine"] == "failed", TIMEOUT, "the refusal")
    assert "a Kubernetes that Kairos did not set up (k0s: " in seen["me"]["message"]
    assert "k0s stop; k0s reset" in (await machine.run("kairos", "doctor", check=False, timeout=TIMEOUT)).stdout
    assert foreign.is_running
    assert machine.path(AUTHORITY).read_text() == authority
    assert not machine.path("/etc/k0s/token").exists()

    await agent.stop(signal.SIGTERM)
    await foreign.kill(signal.SIGTERM)
    await machine.run("/usr/local/bin/k0s", "reset", timeout=TIMEOUT)
    await cluster.distribution.install_images(machine)  # the reset has deleted the images
    await agent.start()
    await until([agent], are_ready, TIMEOUT, "the new worker")
    return agent


async def require_ready_pods(cluster, prefix, agents):
    pods = (await cluster.kubectl.get("pods", "--namespace=kube-system"))["items"]
    ready = {
        pod["spec"]["nodeName"]
        for pod in pods
        if pod["metadata"]["name"].startswith(prefix)
        and any(each["ready"] for each in pod["status"].get("containerStatuses", ()))
    }
    if missing := {agent.name for agent in agents} - ready:
        raise LabError(f"{prefix} is not ready on {sorted(missing)}")


async def require_answer(cluster, agent, address):
    if await cluster.workload.fetch(agent.name, address) is None:
        raise LabError(f"the pod on {agent.name} gets no answer from {address}")


async def register_again(cluster, agent):
    """The new Node gets another pod subnet, and kube-router keeps the old one until the advice is followed."""
    await cluster.kubectl.run("delete", "node", agent.name)
    await kairos(agent.machine, "engine", "restart")
    [seen] = await until([agent], lambda seen: "this Node now has" in seen[0]["me"]["message"], TIMEOUT, "the advice")
    assert seen["me"]["engine"] == "failed"
    assert seen["me"]["message"].endswith(f"sudo rm {CNI_CONFIG} && sudo reboot")
    await agent.machine.run("sh", "-c", f"rm {CNI_CONFIG}")
    await agent.machine.power_off()
    await agent.machine.power_on()
    await agent.start()
    await until([agent], are_ready, TIMEOUT, "the repaired worker")
    await cluster.until_working()
    subnet = (await cluster.kubectl.get("node", agent.name))["spec"]["podCIDR"]
    assert ip_address((await cluster.workload.pods())[agent.name].address) in ip_network(subnet)


async def test_a_cluster_of_k0s_takes_a_used_machine_grows_and_purges_a_worker(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    if distribution.engine != "k0s":
        pytest.skip("not run: it needs a release of k0s")
    sections = distribution.sections(elects=False)
    for section in sections.values():
        section["args"].append(f"--kubelet-root-dir={KUBELET}")
    async with cluster_of(forks, 3, distribution=distribution, **sections) as cluster:
        [first], promoted = cluster.masters, cluster.workers
        worker = await join_after_a_foreign_k0s(cluster)
        cluster.workers = [*promoted, worker]
        await cluster.until_working()
        await register_again(cluster, worker)
        uid = await cluster.uid()
        pod = (await cluster.workload.pods())[worker.name]

        names = [agent.name for agent in promoted]
        grow = await cluster.laptop.run(
            "kairos", "cluster", "grow", "--masters", "3", *names, "--yes", env=KEY, timeout=2 * TIMEOUT
        )
        assert not re.search(r"^ *\S+: failed", grow.stderr, re.MULTILINE), grow.stderr
        await cluster.connect()
        masters = await cluster.kubectl.get("nodes", "--selector=node-role.kubernetes.io/control-plane")
        assert {each["metadata"]["name"] for each in masters["items"]} == {first.name, *names}
        for prefix in ("nllb", "konnectivity-agent", "kube-proxy", "kube-router"):
            await eventually(partial(require_ready_pods, cluster, prefix, cluster.agents), TIMEOUT)
        await cluster.until_working()
        assert (await cluster.workload.pods())[worker.name] == pod

        # A new kube-proxy reaches the API only through the balancer.
        await first.machine.power_off()
        selector = ("--selector=k8s-app=kube-proxy", f"--field-selector=spec.nodeName={worker.name}")
        await eventually(partial(cluster.kubectl.run, "--namespace=kube-system", "delete", "pods", *selector), TIMEOUT)
        await eventually(partial(require_ready_pods, cluster, "kube-proxy", [worker]), TIMEOUT)
        service = await eventually(partial(cluster.workload.add_service, "new"), TIMEOUT)
        await eventually(partial(require_answer, cluster, worker, service), TIMEOUT)
        assert await cluster.uid() == uid

        machine = worker.machine
        assert machine.path(f"{KUBELET}/pki/kubelet-client-current.pem").is_symlink()
        machine.path(f"{KUBELET}/notes").write_text("of the user")
        await worker.stop(signal.SIGTERM)
        await kairos(machine, "uninstall", "--purge", "--yes")
        assert [each.name for each in machine.path(KUBELET).iterdir()] == ["notes"]
        assert list(machine.path("/var/lib/k0s").iterdir()) == []
        assert "containerd-shim" not in (await machine.run("ps", "-e", "-o", "comm")).stdout
