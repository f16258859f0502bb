"""A cluster works before the user has installed its pod network. Real agents in virtual time."""

import asyncio
import json

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, launch, until
from kairos_testing.k3s.custom_cni import POD_NETWORK
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

KEY_FILE = "/etc/kairos/operator.key"
KEY = {"KAIROS_OPERATOR_KEY": KEY_FILE}
NO_FLANNEL = {"k3s": {"args": ["--flannel-backend=none"]}}
DAEMON_SETS = "/apis/apps/v1/namespaces/kube-system/daemonsets"
NEWER = "v1.34.2+k3s1"


class Cluster:
    """A laptop, masters without flannel, and a worker whose file does not say so."""

    async def form(self, lab, masters):
        network = Network.new(masters, masters - 1, operator=True)
        machines = [await lab.add(f"node-{number}") for number in range(masters + 1)]
        for machine in machines:
            await FakeK3s().install(machine, "v1.33.4+k3s1")
        self.agents = await launch(machines[:-1], network, sections=NO_FLANNEL)
        self.agents += await launch(machines[-1:], network, role="worker")
        self.laptop = await lab.add("laptop")
        Agent(self.laptop).configure(network.cloud_config())
        self.laptop.path(KEY_FILE).touch(0o600)
        self.laptop.path(KEY_FILE).write_text(network.operator_key)
        await self.laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        await self.until_all(lack_pod_network=True)

    async def until_all(self, *, lack_pod_network):
        def holds(seen):
            rows = [row for each in seen for row in each["machines"] if row["kind"] == "node"]
            return all((row["engine"], row["lacks_pod_network"]) == ("ready", lack_pod_network) for row in rows)

        await until(self.agents, holds, 180, "all nodes agree on the pod network")

    async def kairos(self, line):
        return (await self.laptop.run("kairos", *line.split(), env=KEY, timeout=900)).stdout

    async def summary(self):
        return (await self.agents[0].status())["verdict"]

    async def ask(self, method, path, body=None):
        master = self.agents[0].machine
        administrator = Administrator.read(master.path("/etc/rancher/k3s/k3s.yaml"))
        status, text = await master.call(lambda: administrator.ask(method, path, body))
        assert status == 200, text
        return json.loads(text)


async def install_a_pod_network(lab):
    cluster = Cluster()
    await cluster.form(lab, masters=3)
    assert "client-key-data" in await cluster.kairos("get-kubeconfig --timeout 1m")
    await asyncio.sleep(70)  # failover would have tainted the nodes by now
    nodes = (await cluster.ask("GET", "/api/v1/nodes"))["items"]
    assert [each["status"]["conditions"][0]["status"] for each in nodes] == ["False"] * 4
    assert not any(each["spec"].get("taints") for each in nodes)
    assert (await cluster.summary())["code"] == "pod-network-missing"

    await cluster.ask("POST", DAEMON_SETS, POD_NETWORK)
    await cluster.until_all(lack_pod_network=False)
    return await cluster.summary()


async def work_without_a_pod_network(lab):
    cluster = Cluster()
    await cluster.form(lab, masters=1)
    await asyncio.sleep(20)
    backup = json.loads(await cluster.kairos("backup create --json"))["id"]
    await cluster.ask("POST", DAEMON_SETS, POD_NETWORK)
    await cluster.until_all(lack_pod_network=False)

    await cluster.kairos(f"restore {backup} --yes")
    await cluster.until_all(lack_pod_network=True)
    FakeK3s().release(NEWER, cluster.laptop.path("/var/lib/release"))
    await cluster.kairos(f"upgrade kubernetes {NEWER} --from /var/lib/release --yes")
    return [FakeK3s().running(each.machine).version for each in cluster.agents]


def test_masters_and_workers_join_and_the_laptop_gets_a_kubeconfig_before_the_pod_network():
    assert run(install_a_pod_network, seed=1).result["message"] == "all 4 machines are ready"


def test_a_backup_a_restore_and_a_rollout_need_no_pod_network():
    assert run(work_without_a_pod_network, seed=1).result == [NEWER, NEWER]
