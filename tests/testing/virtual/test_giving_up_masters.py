"""Commands that give up a master, in whole clusters with the fake k3s."""

import asyncio
import json
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.k3s.kubeconfig import Administrator

pytestmark = pytest.mark.simulation

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
TIMEOUT = 300
ABOUT_MASTERS = ("two-etcd-members", "too-few-masters", "no-spare", "loss-of-quorum")

NOTICED = 30
"""Seconds after which all machines know of a change."""


async def form(lab, count, masters, *, has_key):
    """Return the laptop, the first master, the other masters, and the workers."""
    install_engine(lab)
    network = Network.new(count, masters - 1, operator=has_key)
    nodes = [Agent(await lab.add(f"node-{number + 1}")) for number in range(count)]
    laptop = Agent(await lab.add("laptop"))
    for agent in (laptop, *nodes):
        agent.configure(network.cloud_config(vpn={"create": False}))
    if has_key:
        laptop.machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    for node in nodes:
        await node.start()
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    seen = await until(nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "a cluster")
    await asyncio.sleep(NOTICED)
    roles = {each["me"]["name"]: each["me"]["role"] for each in seen}
    return laptop, *sorted(nodes, key=lambda node: roles[node.name])


async def kairos(agent, *words, code=0):
    done = await agent.machine.run("kairos", *words, env=KEY, check=False, timeout=TIMEOUT)
    assert done.code == code, (words, done.stdout, done.stderr)
    return done.stdout + done.stderr


async def ask_kubernetes(master, method, path):
    administrator = Administrator.read(master.machine.path("/etc/rancher/k3s/k3s.yaml"))
    return await master.machine.call(lambda: administrator.ask(method, path, None))


async def etcd_members(master):
    status, text = await ask_kubernetes(master, "GET", "/stand-in/members")
    assert status == 200, text
    return set(json.loads(text))


async def until_ready_as(agent, role):
    await until([agent], lambda seen: (seen[0]["me"]["role"], seen[0]["phase"]) == (role, "ready"), TIMEOUT, role)
    await asyncio.sleep(5)  # the laptop hears of it


async def request_role_none(agent):
    """Write the request without the checks of a command, which take long enough for other news to arrive."""
    peer = (await agent.status())["me"]["peer"]
    await kairos(agent, "ledger", "set", "roles", peer, '{"role": "none"}')


async def take_a_second_master(lab):
    laptop, first, needed, lost = await form(lab, 3, 3, has_key=False)
    peer = (await needed.status())["me"]["peer"]
    await lost.machine.power_off()
    await asyncio.sleep(NOTICED)
    assert "until it returns" in await kairos(laptop, "role", "set", lost.name, "none")
    for agent, *words in (
        (laptop, "node", "remove", needed.name, "--yes"),
        (laptop, "role", "set", needed.name, "none"),
        (laptop, "role", "set", needed.name, "worker"),
        (laptop, "ledger", "set", "roles", peer, '{"role": "none"}'),
        (needed, "leave", "--yes"),
        (needed, "uninstall", "--purge", "--yes"),
    ):
        assert f"no quorum. Not ready: {lost.name}" in await kairos(agent, *words, code=1)
    assert "unhealthy cluster" in (await ask_kubernetes(first, "DELETE", f"/api/v1/nodes/{needed.name}"))[1]
    assert len(await etcd_members(first)) == 3

    await kairos(laptop, "node", "remove", lost.name, "--yes")
    assert "First remove it" in await kairos(needed, "uninstall", "--purge", "--yes", code=1)
    await kairos(needed, "leave")
    assert await etcd_members(first) == {first.name}


def test_no_command_takes_a_second_master_until_the_lost_one_is_removed(runner):
    runner.run(take_a_second_master)


async def demote(lab):
    laptop, first, second, third = await form(lab, 3, 3, has_key=True)
    assert "remove its etcd member" in await kairos(laptop, "role", "set", third.name, "worker", "--dry-run")
    await kairos(laptop, "role", "set", second.name, "worker")
    await until_ready_as(second, "worker")
    assert await etcd_members(third) == {first.name, third.name}

    assert f"kairos role set {first.name} none" in await kairos(laptop, "role", "set", first.name, "worker", code=1)
    for role in ("none", "worker"):
        await kairos(laptop, "role", "set", first.name, role)
        await until_ready_as(first, role)
    assert await etcd_members(third) == {third.name}
    assert "only master" in await kairos(laptop, "role", "set", third.name, "worker", code=1)

    await kairos(laptop, "role", "set", second.name, "master/ha")
    await until_ready_as(second, "master/ha")
    assert await etcd_members(third) == {second.name, third.name}


def test_a_demoted_master_leaves_etcd_becomes_a_worker_and_can_be_promoted_again(runner):
    runner.run(demote)


async def go_down_to_one_master_and_back(lab, has_key):
    laptop, first, second, third = await form(lab, 3, 3, has_key=has_key)

    async def notes():
        await asyncio.sleep(4 * NOTICED)
        found = json.loads(await kairos(laptop, "doctor", "--json"))
        return {each["code"]: each for each in found if each["code"] in ABOUT_MASTERS}

    async def add(name):
        agent = Agent(await lab.add(name))
        agent.configure(first.machine.path(CONFIG).read_text())
        await agent.start()
        return agent

    plans = [("node", "remove", third.name), *(("role", "set", third.name, role) for role in ("worker", "none"))]
    for words in (*plans, ("revoke", third.name, "--force")) if has_key else plans:
        assert "leave two masters" in await kairos(laptop, *words, "--dry-run")
    assert "leave two masters" in await kairos(third, "leave")
    _, down = (await notes())["two-etcd-members"]["commands"]
    assert "leave two masters" not in await kairos(laptop, *down.split()[1:])
    await until_ready_as(second, "worker")
    assert await notes() == {}

    new = await add("new")
    await until_ready_as(new, "worker")
    if has_key:
        await kairos(laptop, "role", "spare", new.name)
    await first.stop()
    await first.start()
    assert await notes() == {}
    assert json.loads(await kairos(laptop, "status", "--json"))["verdict"]["verdict"] == "ok"
    assert await etcd_members(first) == {first.name}

    assert "with two masters" in await kairos(laptop, "role", "set", new.name, "master/ha")
    [up] = (await notes())["two-etcd-members"]["commands"]
    await kairos(laptop, *up.split()[1:])
    assert await notes() == {}
    assert await etcd_members(first) == {first.name, second.name, new.name}


@pytest.mark.thorough
@pytest.mark.parametrize("has_key", [False, True])
def test_the_advice_for_two_masters_leads_to_one_that_stays_alone_and_to_three(runner, has_key):
    runner.run(go_down_to_one_master_and_back, has_key)


async def replace_a_removed_master(lab):
    laptop, first, second, third, worker = await form(lab, 4, 3, has_key=True)

    async def advice():
        await asyncio.sleep(4 * NOTICED)
        found = json.loads(await kairos(laptop, "doctor", "--json"))
        return [each["commands"] for each in found if each["code"] in ABOUT_MASTERS]

    await kairos(laptop, "node", "remove", third.name, "--yes")
    assert await advice() == [["kairos cluster grow --masters 3"]]
    await kairos(laptop, "cluster", "grow", "--masters", "3", "--yes")
    assert await advice() == []
    assert await etcd_members(first) == {first.name, second.name, worker.name}


@pytest.mark.thorough
def test_a_missing_master_gets_one_note_whose_command_replaces_it(runner):
    runner.run(replace_a_removed_master)


async def ask_all_at_once(lab):
    laptop, *masters = await form(lab, 3, 3, has_key=False)
    for master in masters:  # so briefly that none counts as offline
        await master.machine.link.block([each.machine.link.host for each in (laptop, *masters) if each is not master])
    await asyncio.gather(*map(request_role_none, masters))
    await lab.heal()
    await asyncio.sleep(2 * NOTICED)
    [last] = [each for each in masters if (await each.status())["me"]["role"] != "none"]
    assert await etcd_members(last) == {last.name}
    assert f"kairos role set {last.name} auto" in await kairos(laptop, "doctor")
    await kairos(laptop, "role", "set", last.name, "auto")
    assert "asked to leave" not in await kairos(laptop, "doctor")
    await kairos(laptop, "get-kubeconfig")


@pytest.mark.thorough
def test_one_master_stays_if_all_are_given_up_at_once(runner):
    runner.run(ask_all_at_once)


async def lose_a_master_while_another_leaves(lab):
    laptop, first, leaving, lost = await form(lab, 3, 3, has_key=False)
    await first.stop(signal.SIGKILL)  # so that the removal begins only after etcd has noticed the loss
    await lost.machine.power_off()
    await request_role_none(leaving)
    await asyncio.sleep(NOTICED)
    await first.start()
    await asyncio.sleep(NOTICED)
    assert (await leaving.status())["phase"] == "leaving"
    assert len(await etcd_members(first)) == 3
    await kairos(laptop, "node", "remove", lost.name, "--yes")
    await asyncio.sleep(NOTICED)
    assert await etcd_members(first) == {first.name}


@pytest.mark.thorough
def test_a_departure_that_etcd_refuses_ends_when_the_lost_master_is_removed(runner):
    runner.run(lose_a_master_while_another_leaves)


async def take_back_the_role_none(lab):
    laptop, master, worker = await form(lab, 2, 1, has_key=True)
    assert "add --force" in await kairos(master, "uninstall", "--purge", "--yes", code=1)
    assert "only master" in await kairos(laptop, "revoke", master.name, "--force", "--dry-run")
    marker = worker.machine.path("/var/lib/rancher/k3s/agent/marker")
    marker.write_text("")
    await master.stop()
    await asyncio.sleep(NOTICED)
    for role in ("none", "auto"):
        await kairos(laptop, "role", "set", worker.name, role)
        await asyncio.sleep(5)
    await master.start()
    await asyncio.sleep(NOTICED)
    await until_ready_as(worker, "worker")
    assert marker.exists(), "Kubernetes was not erased"

    await kairos(laptop, "backup", "create")
    await asyncio.sleep(NOTICED)
    backups = await kairos(laptop, "backup", "list", "--json")
    await kairos(laptop, "role", "set", worker.name, "none")
    await until_ready_as(worker, "none")
    await asyncio.sleep(NOTICED)
    assert not marker.exists()
    assert await kairos(laptop, "backup", "list", "--json") == backups
    assert "Waiting for the kubeconfig" not in await kairos(worker, "leave")


@pytest.mark.thorough
def test_auto_cancels_the_role_none_and_that_role_keeps_the_backups(runner):
    runner.run(take_back_the_role_none)
