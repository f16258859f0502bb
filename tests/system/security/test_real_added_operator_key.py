"""A real cluster that began with only a token gets an operator key, by the steps of docs/how-to/operator-key.md."""

import signal

import pytest
import yaml

from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes import Kubectl, Workload
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.sites import Laptop, minimal_config
from tests.system.client.client import Client
from tests.system.engines import two_versions
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1500),
]


async def start(agent, distribution, token, **p2p):
    config = minimal_config(token, plugins={"engine": distribution.engine}, minimum_nodes=1, **p2p)
    agent.configure(config + yaml.safe_dump(distribution.sections(elects=False)))
    await agent.start()
    await until([agent], are_ready, TIMEOUT, "Kubernetes is ready")


async def create_backup(laptop):
    return (await laptop.run("kairos", "backup", "create")).stdout.split()[1].rstrip(":")


async def add_key(laptop, master, distribution, token):
    key = yaml.safe_load((await laptop.run("kairos", "operator", "create")).stdout)["p2p"]["operator"]
    await master.stop(signal.SIGTERM)
    await start(master, distribution, token, operator=key)
    await laptop.run("sh", "-c", 'echo "  operator: $0" >> ~/.config/kairos/kairos.yaml', key)
    await eventually(lambda: laptop.run("kairos", "operator", "orders"), TIMEOUT)  # the automatic bridge restarts
    await laptop.run("kairos", "cluster", "confirm", master.name)


async def upgrade(laptop, newer):
    words = ("upgrade", "kubernetes", newer.version, "--from", str(newer.directory), "--yes")
    done = await laptop.run("kairos", *words, timeout=2 * TIMEOUT)
    return done.stderr + done.stdout


async def kubernetes_processes(machine):
    """Return the ids of the API server's process and the kubelet's, which are one with k3s."""
    return (await machine.run("pgrep", "--full", r"^\S*(k3s[ -]server|kube-apiserver|kubelet)\b")).stdout.split()


async def test_a_cluster_with_only_a_token_gets_an_operator_key_a_backup_and_an_upgrade(forks):
    older, newer = await two_versions()
    token = Network.new(1).token
    async with Lab(forks=forks, containers=True) as lab, logs_on_failure(lab):
        master, laptop = Agent(await lab.add("node-1")), Laptop(await lab.add("laptop"), token)
        await older.install(master.machine)
        older.install_kubectl(laptop.machine)
        workload = Workload(Kubectl(master.machine, older.admin_kubeconfig))

        async with pods_on_failure(workload.kubectl):
            await start(master, older, token)
            await eventually(workload.deploy, TIMEOUT)
            await workload.until_answering([master.name], TIMEOUT)
            await laptop.run("kairos", "get-kubeconfig", "--merge")
            without_key = await create_backup(laptop)
            processes = await kubernetes_processes(master.machine)

            await add_key(laptop, master, older, token)
            with_key = await create_backup(laptop)
            assert "is intact" in (await laptop.run("kairos", "backup", "verify", with_key)).stdout
            assert without_key not in (await laptop.run("kairos", "backup", "list")).stdout  # any member could open it
            assert await kubernetes_processes(master.machine) == processes

            client = await Client.start(older, workload.kubectl, laptop.machine, [master.machine])
            await client.during(lambda: upgrade(laptop, newer))
            await workload.until_answering([master.name], TIMEOUT)
            number = newer.version.partition("+")[0]  # k0s' programs omit the build
            assert number in (await laptop.run("kubectl", "get", "--raw=/version")).stdout  # with the first kubeconfig
            assert number in (await laptop.run("kubectl", "get", "nodes")).stdout
