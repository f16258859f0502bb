"""`kairos node remove` and `kairos node replace` with online and offline machines, with and without an operator key."""

import asyncio
import json
import re
import shutil

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

DEADLINE = 120.0
KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}


async def kairos(agent: Agent, command: str, code: int = 0) -> str:
    """Run a command. Return its output, or its error if it is expected to fail."""
    done = await agent.machine.run("kairos", *command.split(), env=KEY, check=False, timeout=DEADLINE)
    assert done.code == code, (command, done.stdout, done.stderr)
    return done.stderr if code else done.stdout


async def until_healthy(agents: list[Agent]) -> list[Status]:
    """Wait until each agent lists exactly these machines, all ready, and reports no problem."""

    def is_healthy(status: Status) -> bool:
        states = {each["name"]: each["state"] for each in status["machines"] if each["kind"] == "node"}
        return states == {agent.name: "ready" for agent in agents} and status["verdict"]["verdict"] != "wrong"

    return await until(agents, lambda seen: all(map(is_healthy, seen)), DEADLINE, "a healthy cluster")


async def by_role(agents: list[Agent]) -> list[Agent]:
    """Wait for the cluster, and return its agents: the first master, the other masters, then the workers."""
    roles = {status["me"]["name"]: status["me"]["role"] for status in await until_healthy(agents)}
    return sorted(agents, key=lambda agent: roles[agent.name])


async def until_listed(master: Agent, agents: list[Agent], *query: str) -> None:
    """Wait until a kubectl query on a master names exactly these machines. By default it lists the Nodes."""
    async with asyncio.timeout(DEADLINE):
        while True:
            shown = await master.machine.run("k3s", "kubectl", "get", *query or ("nodes", "-o", "name"), check=False)
            if set(re.findall(r"node-\d", shown.stdout)) == {agent.name for agent in agents}:
                return
            await asyncio.sleep(0.3)


async def until_left(agent: Agent) -> None:
    state = agent.machine.path("/var/lib/kairos")
    async with asyncio.timeout(DEADLINE):
        while True:
            if (state / "left").exists() and not (state / "identity").exists():
                return
            await asyncio.sleep(0.2)


async def power_off(agent: Agent, observer: Agent) -> None:
    await agent.machine.power_off()

    def is_offline(seen: list[Status]) -> bool:
        return any(each["name"] == agent.name and not each["alive"] for each in seen[0]["machines"])

    await until([observer], is_offline, DEADLINE, "the machine is offline")


async def until_replaceable(observer: Agent, name: str) -> str:
    """Wait until the status advises the replacement of a machine, and return the arguments of that command."""
    seen = await until([observer], lambda seen: "node replace" in seen[0]["verdict"]["remedy"], DEADLINE, "the advice")
    command = seen[0]["verdict"]["remedy"].rpartition(": kairos ")[2]
    namesakes = {each["peer"][-8:] for each in seen[0]["machines"] if each["name"] == name}
    assert set(command.split()) == {"node", "replace", "--with", *namesakes}
    return command


@pytest.mark.thorough
@pytest.mark.remedy("kairos node remove")
async def test_a_master_removes_an_offline_worker_which_leaves_on_its_return_and_can_rejoin(lab: Lab) -> None:
    install_engine(lab)
    machines = await asyncio.gather(*map(lab.add, ("node-1", "node-2", "node-3")))
    master, worker, lost = agents = await by_role(await launch(machines, Network.new(3)))
    assert "kairos cluster move-master" in await kairos(master, f"node remove {master.name} --yes", 1)
    assert "only a master or `kairos bridge`" in await kairos(worker, f"node remove {lost.name} --yes", 1)
    assert "Did you mean node-2?" in await kairos(master, "node remove nod-2", 1)

    await power_off(lost, master)
    assert (await master.status())["verdict"]["remedy"].endswith(f"kairos node remove {lost.name}")
    assert "if it returns" in await kairos(master, f"node remove {lost.name} --dry-run")
    assert json.loads(await kairos(master, f"node remove {lost.name} --dry-run -o json"))["state"] == "present"
    assert f"{lost.name} is removed" in await kairos(master, f"node remove {lost.name} --yes")
    assert lost.name not in (await master.machine.run("k3s", "kubectl", "get", "nodes")).stdout
    await until_healthy([master, worker])
    assert len(json.loads(await kairos(worker, "ledger get leases --json"))) == 2
    assert "kairos join" in await kairos(master, f"node remove {lost.name}")

    await lost.machine.power_on()
    await lost.start()
    await until_left(lost)
    await until_listed(master, [master, worker])
    await kairos(lost, "join")
    await until_healthy(agents)
    await until_listed(master, agents)

    assert f"{worker.name} is removed" in await kairos(worker, f"node remove {worker.name} --yes")
    await until_healthy([master, lost])


@pytest.mark.thorough
async def test_removing_a_master_requires_the_operator_key_and_must_keep_the_quorum(lab: Lab) -> None:
    install_engine(lab)
    *machines, last = await asyncio.gather(*map(lab.add, ("node-1", "node-2", "node-3", "laptop")))
    laptop = Agent(last)
    token = yaml.safe_load(await kairos(laptop, "create-config --nodes 3"))["p2p"]["network_token"]
    network = Network(3, 2, token)
    laptop.configure(network.cloud_config())
    laptop.process = await last.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    first, second, third = agents = await by_role(await launch(machines, network))
    for master in agents:  # unlike etcd, the fake k3s acknowledges writes before they are replicated
        await until_listed(master, agents)
    assert "operator key" in await kairos(second, f"node remove {third.name} --yes", 1)

    await power_off(first, laptop)
    assert "etcd would have no quorum" in await kairos(laptop, f"node remove {second.name} --yes", 1)
    await kairos(laptop, f"node remove {first.name} --yes")
    await until_listed(second, [second, third], "--raw", "/stand-in/members")
    await until_healthy([second, third])

    await first.machine.power_on()
    await first.start()
    await until_left(first)
    await kairos(laptop, f"node remove {third.name} --yes")
    await until_left(third)
    await until_listed(second, [second], "--raw", "/stand-in/members")
    await kairos(third, "join")
    await until_healthy([second, third])


@pytest.mark.smoke("node removal")
async def test_a_blank_machine_takes_over_from_a_dead_worker_which_leaves_on_its_return(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(2)
    master, dead = await by_role(await launch(await asyncio.gather(*map(lab.add, ("node-1", "node-2"))), network))
    kubectl, address = ("k3s", "kubectl"), (await dead.status())["me"]["address"]
    fields = {"metadata": {"labels": {"disk": "ssd"}}, "spec": {"taints": [{"key": "gpu", "effect": "NoSchedule"}]}}
    await master.machine.run(*kubectl, "patch", "node", dead.name, "--type=merge", f"--patch={json.dumps(fields)}")
    await kairos(dead, "vpn peer add alice --generate-key --output /run/alice.conf")
    guest = re.search(r"Address = .*", dead.machine.path("/run/alice.conf").read_text())[0]
    assert "is not offline" in await kairos(master, f"node replace {dead.name} --yes", 1)
    await power_off(dead, master)
    assert "its guests: alice" in await kairos(master, f"node remove {dead.name} --dry-run")
    assert "--with" in await kairos(master, f"node replace {dead.name} --yes", 1)

    blank = Agent(await lab.add("node-3"))
    blank.configure(network.cloud_config())
    await blank.start()
    await until_listed(master, [master, dead, blank])
    await until([blank], lambda seen: "does not answer" in seen[0]["verdict"]["message"], DEADLINE, "the loss")
    assert "only a master" in await kairos(blank, f"node replace {dead.name} --with node-3 --yes", 1)
    assert "alice" in await kairos(master, f"node replace {dead.name} --with node-3 --yes")
    [node] = [
        each
        for each in json.loads((await master.machine.run(*kubectl, "get", "nodes", "-o", "json")).stdout)["items"]
        if each["metadata"]["name"] != master.name
    ]
    assert (node["metadata"]["name"], node["metadata"]["labels"]["disk"]) == (dead.name, "ssd")
    del node["spec"]["podCIDRs"]  # Kubernetes assigns them
    assert (node["spec"], node["status"]["addresses"][0]["address"]) == (fields["spec"], address)
    assert guest in await kairos(blank, "vpn peer show alice")
    assert "is replaced" in await kairos(master, f"node replace {dead.name}")

    await dead.machine.power_on()
    await dead.start()
    await until_left(dead)
    listed = {(each["name"], each["state"], each["peer"]) for each in (await master.status())["machines"]}
    assert listed - {row for row in listed if row[0] == master.name} == {
        (dead.name, "ready", (await blank.status())["me"]["peer"])
    }
    assert (await blank.status())["me"]["address"] == address

    await kairos(master, f"node remove {dead.name} --yes")
    await until_listed(master, [master])
    assert "is removed" in await kairos(master, f"node remove {dead.name} --yes")  # two machines have had this name


@pytest.mark.thorough
async def test_a_reinstalled_master_gets_its_place_back_by_a_signed_order(lab: Lab) -> None:
    install_engine(lab)
    *machines, last = await asyncio.gather(*map(lab.add, ("node-1", "node-2", "node-3", "laptop")))
    laptop = Agent(last)
    network = Network(3, 2, yaml.safe_load(await kairos(laptop, "create-config --nodes 3"))["p2p"]["network_token"])
    laptop.configure(network.cloud_config())
    laptop.process = await last.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    first, second, _ = agents = await by_role(await launch(machines, network))
    for master in agents:
        await until_listed(master, agents)
    await power_off(first, laptop)
    for directory in ("etc/kairos", "etc/rancher", "var/lib/kairos", "var/lib/rancher"):
        shutil.rmtree(first.machine.directory / "disk" / directory)
    first.machine.machine_id = "ab" * 16
    await first.machine.power_on()
    first.configure(network.cloud_config())
    await first.start()

    command = await until_replaceable(laptop, first.name)
    assert "operator key" in await kairos(second, f"{command} --yes", 1)
    assert "its place as a master" in await kairos(laptop, f"{command} --yes")
    await until([first], lambda seen: seen[0]["me"]["role"] == "master/ha", DEADLINE, "the new master")
    await until_listed(second, agents, "--raw", "/stand-in/members")
    assert all(len(status["machines"]) == 4 for status in await until_healthy(agents))
    nodes = await second.machine.run("k3s", "kubectl", "get", "nodes", "-o", "name")
    assert nodes.stdout.split() == ["node/node-1", "node/node-2", "node/node-3"]
