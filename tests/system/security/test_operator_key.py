"""A network from `kairos create-config` obeys the laptop with the operator key, and not a compromised worker."""

import asyncio
import json
from dataclasses import dataclass

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

DEADLINE = 120.0
KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
"""Each machine has an /etc of its own."""


@dataclass
class Fleet:
    network: Network
    laptop: Agent
    master: Agent
    worker: Agent
    stolen: Agent


async def kairos(agent: Agent, command: str, code: int = 0) -> str:
    """Run a command. Return its output, or its error if it is expected to fail."""
    done = await agent.machine.run("kairos", *command.split(), env=KEY, check=False, timeout=DEADLINE)
    assert done.code == code, (command, done.stdout, done.stderr)
    return done.stderr if code else done.stdout


async def eventually(agent: Agent, command: str, text: str, *, is_there: bool = True) -> str:
    async with asyncio.timeout(DEADLINE):
        while True:
            done = await agent.machine.run(*command.split(), check=False)
            if done.code == 0 and (text in done.stdout) == is_there:
                return done.stdout
            await asyncio.sleep(0.5)


def settled(seen: list[Status]) -> bool:
    is_ready = all(status["phase"] == "ready" and status["cluster_id"] for status in seen)
    return is_ready and len({status["digest"] for status in seen}) == 1


async def bridge(agent: Agent) -> None:
    agent.process = await agent.machine.start("kairos", "bridge", "--config", CONFIG, env=KEY)


@pytest.fixture
async def fleet(lab: Lab) -> Fleet:
    """Start three nodes and a bridge, as the README describes."""
    install_engine(lab)
    *machines, last = await asyncio.gather(*map(lab.add, ("node-1", "node-2", "node-3", "laptop")))
    laptop = Agent(last)
    network = Network(3, token=yaml.safe_load(await kairos(laptop, "create-config --nodes 3"))["p2p"]["network_token"])
    agents = await launch(machines, network, vpn={"accept_routes": "approved", "firewall": False})
    laptop.configure(network.cloud_config())
    await bridge(laptop)
    seen = await until([*agents, laptop], settled, DEADLINE, "a cluster")
    roles = {status["me"]["name"]: status["me"]["role"] for status in seen}
    return Fleet(network, laptop, *sorted(agents, key=lambda agent: roles[agent.name]))


async def test_a_compromised_worker_cannot_perform_administrator_actions(fleet: Fleet) -> None:
    attacker, honest = fleet.stolen, [fleet.master, fleet.worker]
    for agent in (fleet.laptop, fleet.master):
        assert "client-key-data" in await kairos(agent, "get-kubeconfig")
    assert "kairos/1" in await kairos(fleet.laptop, "operator orders")
    assert "kairos operator recover" in await kairos(attacker, f"role set {attacker.name} master", 1)

    # With the attacker's own key in its config, a bridge offers the machines whatever the attacker signs.
    own = yaml.safe_load(await kairos(attacker, "operator create"))["p2p"]
    await attacker.stop()
    attacker.configure(fleet.network.cloud_config(**own))
    await bridge(attacker)
    before = await until([*honest, attacker], settled, DEADLINE, "the attacker's bridge")
    assert "the request was rejected" in await kairos(attacker, "get-kubeconfig", 1)
    assert "only master" in await kairos(attacker, f"role set {fleet.master.name} none", 1)
    assert "the request was rejected" in await kairos(attacker, f"role set {fleet.worker.name} none", 1)
    await attacker.stop()

    # An agent asks nobody, and spreads such orders through the ledger.
    attacker.configure(fleet.network.cloud_config(role="master", **own))
    await attacker.start()
    await until([attacker], lambda seen: bool(seen[0]["cluster_id"]), DEADLINE, "the attacker's agent")
    peer = (await kairos(attacker, "uuid")).strip()
    assert "has a single master" in await kairos(attacker, f"role set {peer} master", 1)
    await kairos(attacker, f"role set {fleet.worker.name} none")
    await kairos(attacker, f"role spare {peer}")
    await kairos(attacker, "cluster new-generation --yes --force")
    for agent in honest:
        await eventually(agent, "kairos ledger get decisions", "kairos/2/")
    for was, now in zip(before, await until(honest, settled, DEADLINE, "the cluster"), strict=False):
        assert (now["cluster_id"], now["generation"], now["me"]["role"]) == (was["cluster_id"], 1, was["me"]["role"])
        assert now["drops"]["bad_order"] >= 3


async def test_the_operator_key_authorizes_administrator_actions(fleet: Fleet) -> None:
    laptop, worker, other = fleet.laptop, fleet.worker, fleet.stolen
    await kairos(worker, "vpn peer add phone --generate-key", 1)
    await kairos(laptop, "vpn peer add phone --generate-key --allow nodes:22")
    await kairos(laptop, "vpn peer add phone --generate-key --yes")
    await eventually(worker, "kairos vpn peers", "phone may reach: nodes:22")
    await kairos(laptop, "vpn peer remove phone")
    await eventually(worker, "kairos vpn peers", "phone", is_there=False)

    await other.stop()
    other.configure(fleet.network.cloud_config(vpn={"routes": ["172.29.1.0/24", "172.29.2.0/24"]}))
    await other.start()
    await kairos(laptop, f"vpn approve-routes {other.name} 172.29.1.0/24")
    assert "172.29.2.0" not in await eventually(worker, "ip route", "172.29.1.0/24")

    assert f"is running on {fleet.master.name}" in await kairos(laptop, "cluster new-generation --yes", 1)
    await fleet.master.stop()
    await kairos(laptop, f"role spare {worker.name}")
    assert json.loads(await kairos(laptop, "cluster new-generation --yes --force --json")) == {"generation": 2}
    await until([worker, other], lambda seen: settled(seen) and seen[0]["me"]["role"] == "master", DEADLINE, "anew")
    await eventually(worker, "k3s kubectl get nodes", other.name)
    assert f"created by {worker.name}" in await kairos(laptop, f"cluster confirm {other.name}")
    await kairos(laptop, f"role set {other.name} none")
    await eventually(worker, "k3s kubectl get nodes", other.name, is_there=False)


async def test_the_guest_of_a_revoked_machine_is_named_and_loses_its_approval_on_request(fleet: Fleet) -> None:
    laptop = fleet.laptop
    await kairos(laptop, f"vpn peer add contractor --generate-key --via {fleet.stolen.name}")
    await fleet.stolen.machine.power_off()
    assert "kairos vpn peer remove contractor" in await kairos(laptop, f"revoke {fleet.stolen.name} --yes --no-wait")
    await eventually(laptop, "kairos vpn peers", "contractor", is_there=False)
    removal = await laptop.machine.run("kairos", "vpn", "peer", "remove", "contractor", env=KEY, timeout=DEADLINE)
    assert "is removed" in removal.stderr
    # The command succeeds for as long as an approval has that name.
    assert "no WireGuard guest is named" in await kairos(laptop, "vpn peer remove contractor", 1)


async def test_a_revoked_worker_is_deleted_from_the_cluster_and_erases_itself(fleet: Fleet) -> None:
    laptop, master, stolen = fleet.laptop, fleet.master, fleet.stolen
    container = {"name": "till", "image": "localhost/till", "imagePullPolicy": "Never"}
    spec = {"nodeName": stolen.name, "containers": [container | {"envFrom": [{"secretRef": {"name": "bank"}}]}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "till"}, "spec": spec}
    master.machine.path("/etc/kairos/pod.json").write_text(json.dumps(pod))
    await master.machine.run("k3s", "kubectl", "create", "-f", "/etc/kairos/pod.json")
    assert "--force" in await kairos(laptop, f"revoke {master.name} --yes", 1)
    assert "no machine called" in await kairos(laptop, "revoke nobody --yes", 1)
    assert "kairos operator recover" in await kairos(stolen, f"revoke {fleet.worker.name} --yes", 1)

    await stolen.stop()
    print(await kairos(laptop, f"revoke {stolen.name} --yes"))
    await eventually(master, "k3s kubectl get nodes", stolen.name, is_there=False)
    await stolen.start()  # it learns of its revocation when it tries to enroll
    await eventually(stolen, "ls /var/lib/kairos", "identity", is_there=False)
    assert not stolen.machine.path("/var/lib/rancher/k3s/agent").exists()
    again = await kairos(laptop, f"revoke {stolen.name} --yes")
    assert "which you should change: default/bank" in again
    assert "port 6443" in again
    for status in await until([master, fleet.worker, laptop], settled, DEADLINE, "the others"):
        assert {machine["name"] for machine in status["machines"]} == {master.name, fleet.worker.name, laptop.name}

    token = master.machine.path("/var/lib/rancher/k3s/server/agent-token").read_text().strip()
    server = f"--server=https://{master.machine.ipv4}:6443"
    await stolen.machine.start("k3s", "agent", server, "--node-name=stranger", env={"K3S_TOKEN": token})
    await eventually(master, "k3s kubectl get nodes", "stranger")
    assert fleet.worker.name in await eventually(master, "k3s kubectl get nodes", "stranger", is_there=False)
