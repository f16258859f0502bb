"""A real cluster from the smallest file is administered with its token, and then gets an operator key."""

import json
import signal
import sys

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.images import REGISTRY, web_application
from kairos_testing.kubernetes import K3sRelease, Kubectl
from kairos_testing.kubernetes.ingress import application_objects
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.sites import Laptop, default_token, minimal_config
from tests.system.client.client import Client
from tests.system.engines import two_versions
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure, pods_on_failure
from tests.token_holder import GIVE_ORDER, has_order

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

MIRROR = dict.fromkeys(["KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL"], "file:///run/mirror")
LOW_PORTS = "k3s: {args: [--service-node-port-range=4321-32767]}"
PAGE = "Welcome to the shop"

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "failCgroupV1": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "100Mi", "imagefs.available": "100Mi"},
}
"""The settings that `K3sRelease.sections` passes as flags. They are for the lab's host, and not part of the file."""


async def prepare(machine, distribution):
    """Stand in for the internet: the channel `stable` has this release, and no image needs to be pulled."""
    await distribution.install(machine)
    if isinstance(distribution, K3sRelease):
        (mirror := machine.path("/run/mirror")).mkdir()
        (mirror / "stable").write_text(distribution.version)
        (mirror / distribution.version).symlink_to(distribution.directory)
        agent = machine.path("/var/lib/rancher/k3s/agent")
        [images] = distribution.directory.glob("k3s-airgap-images-*")
        (agent / "images" / images.name).write_bytes(images.read_bytes())
        (agent / "etc/kubelet.conf.d").mkdir(parents=True)
        (agent / "etc/kubelet.conf.d/50-lab.conf").write_text(yaml.safe_dump(KUBELET))


async def start(agents, distribution, token, **p2p):
    config = minimal_config(token, **p2p)
    if not isinstance(distribution, K3sRelease):  # only k3s is implied
        config = minimal_config(token, plugins={"engine": distribution.engine}, **p2p)
        config += yaml.safe_dump(distribution.sections(elects=False))
    for agent in agents:
        agent.configure(config)
        agent.process = await agent.machine.start("kairos", "start", "--config", CONFIG, env=MIRROR)
    return await until(agents, are_ready, TIMEOUT, "Kubernetes is ready")


async def kairos(laptop, *words):
    done = await laptop.run("kairos", *words, timeout=2 * TIMEOUT)
    print(f"$ kairos {' '.join(words)}\n{done.stderr}{done.stdout}", flush=True)
    return done.stdout


async def operate(client, laptop, *words):
    async def run():
        done = await laptop.run("kairos", *words, "--yes", timeout=3 * TIMEOUT)
        return f"$ kairos {' '.join(words)}\n{done.stderr}{done.stdout}"

    await client.during(run)


async def add_key(laptop, agents, master, distribution, token):
    """Follow docs/how-to/operator-key.md."""
    key = yaml.safe_load((await laptop.run("kairos", "operator", "create")).stdout)["p2p"]["operator"]
    [worker] = set(agents) - {master}
    await worker.stop(signal.SIGTERM)
    await start([worker], distribution, token, operator=key)
    await laptop.run("sh", "-c", 'echo "  operator: $0" >> ~/.config/kairos/kairos.yaml', key)
    await eventually(lambda: kairos(laptop, "cluster", "confirm", master.name), TIMEOUT)  # the bridge restarts
    await master.stop(signal.SIGTERM)
    await start([master], distribution, token, operator=key)
    await eventually(lambda: kairos(laptop, "operator", "adopt", "--yes"), TIMEOUT)


async def kubernetes_processes(machine):
    """Return the ids of the API server's process and the kubelet's, which are one with k3s."""
    return (await machine.run("pgrep", "--full", r"^\S*(k3s[ -]server|kube-apiserver|kubelet)\b")).stdout.split()


async def require_page(laptop, machine):
    machine.path("/run/ca.crt").write_text((await laptop.run("kairos", "https", "certificate")).stdout)
    curl = ("curl", "-sSf", "--noproxy", "*", "--max-time", "20", "--cacert", "/run/ca.crt", "https://shop.kairos")
    assert PAGE in (await eventually(lambda: machine.run(*curl), TIMEOUT)).stdout


async def test_a_cluster_with_only_a_token_is_changed_and_upgraded_and_then_gets_an_operator_key(forks):
    older, newer = await two_versions()
    token = default_token()
    async with Lab(2, forks=forks, containers=True) as lab, logs_on_failure(lab):
        agents = [Agent(machine) for machine in lab.machines]
        laptop = Laptop(await lab.add("laptop"), token)
        older.install_kubectl(laptop.machine)
        for agent in agents:
            await prepare(agent.machine, older)
        seen = await start(agents, older, token)
        [master] = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] != "worker"]
        kubectl = Kubectl(master.machine, older.admin_kubeconfig)

        async with pods_on_failure(kubectl):
            await kairos(laptop, "get-kubeconfig", "--merge")
            client = await Client.start(older, kubectl, laptop.machine, [each.machine for each in agents])
            change = LOW_PORTS if isinstance(older, K3sRelease) else "p2p: {images: {quota_mb: 4321}}"
            laptop.machine.path("/run/change.yaml").write_text(change)
            await operate(client, laptop, "apply", "/run/change.yaml")

            laptop.machine.path("/run/shop.tar").write_bytes(web_application("shop:1", PAGE))
            await kairos(laptop, "image", "push", "/run/shop.tar")
            await kubectl.apply(*application_objects("shop", f"{REGISTRY}/shop:1"))
            await kairos(laptop, "https", "enable")
            await require_page(laptop, master.machine)
            if isinstance(older, K3sRelease):
                await kubectl.run("create", "service", "nodeport", "low", "--tcp=80", "--node-port=4321")

            await operate(client, laptop, "upgrade", "kubernetes", newer.version, "--from", str(newer.directory))
            number = newer.version.partition("+")[0]  # k0s' programs omit the build
            assert (await laptop.run("kubectl", "get", "nodes")).stdout.count(number) == len(agents)
            await require_page(laptop, master.machine)
            backup = (await kairos(laptop, "backup", "create")).split()[1].rstrip(":")
            processes = await kubernetes_processes(master.machine)

            await add_key(laptop, agents, master, older, token)
            await kairos(laptop, "backup", "create")
            assert "is intact" in await kairos(laptop, "backup", "verify", backup)
            assert "4321" in await kairos(laptop, "apply")
            assert [each["name"] for each in json.loads(await kairos(laptop, "image", "list", "--json"))] == ["shop:1"]
            assert await kubernetes_processes(master.machine) == processes
            assert number in (await laptop.run("kubectl", "get", "--raw=/version")).stdout  # with the first kubeconfig
            await require_page(laptop, master.machine)

            refusal = await master.machine.run(sys.executable, "-c", GIVE_ORDER, "stolen")
            assert "not signed with this network's operator key" in refusal.stdout
            assert not await has_order(master.machine, "stolen")
