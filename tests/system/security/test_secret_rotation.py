"""Rotation of the network secret with real agents. `-s` prints the measured times."""

import asyncio
import os
import re
import secrets
import signal
import sys
import time
from collections.abc import Sequence
from itertools import count, pairwise, permutations
from pathlib import Path
from typing import Any

import pytest

from kairos_app.api.client import ApiClient
from kairos_app.cli.operator_key import format_phrase
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.token import format_token, new_token
from kairos_testing.agents import CONFIG, SOCKET, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine, Process
from kairos_testing.lab.site import Router, add_site

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

STEP = 120.0
"""Timeout in seconds for each step. A step takes a few seconds on an idle machine."""

REKEY = 100.0
"""The minimum age in seconds at which a VPN session is rekeyed."""

SEED = bytes(range(32))
KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
GOSSIP_ONLY: dict[str, Any] = {"role": "none", "vpn": {"create": False, "use": False}}


def new_network(nodes: int) -> Network:
    token = new_token(secrets.choice, quorum=nodes // 2 + 1, operator=Identity(SEED).peer_id)
    return Network(nodes, token=format_token(token))


async def add_machines(lab: Lab, number: int) -> list[Machine]:
    return list(await asyncio.gather(*[lab.add(f"node-{each + 1}") for each in range(number)]))


def give_key(machine: Machine) -> None:
    machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(format_phrase(SEED))


async def operate(agent: Agent, *arguments: str, code: int | None = 0) -> str:
    """Run a command with the operator key on an agent's machine, and return its output or error."""
    give_key(agent.machine)
    done = await agent.machine.run("kairos", *arguments, env=KEY, check=False, timeout=STEP)
    assert code in (None, done.code), done.stdout + done.stderr
    return done.stderr if done.code else done.stdout


async def ask(agent: Agent, *path: str) -> Any:
    return await asyncio.to_thread(ApiClient(f"unix://{agent.machine.path(SOCKET)}", {}).get, *path)


async def together(agents: Sequence[Agent], what: str) -> list[Status]:
    """Wait until these agents have the same ledger, and see exactly each other as alive."""

    def holds(seen: list[Status]) -> bool:
        peers = {status["me"]["peer"] for status in seen}
        living = [{each["peer"] for each in status["machines"] if each["alive"]} for status in seen]
        return living == [peers] * len(seen) and len({status["digest"] for status in seen}) == 1

    return await until(agents, holds, STEP, what)


async def until_pending(*agents: Agent) -> list[Status]:
    return await until(agents, lambda seen: all(s["verdict"]["check"] == "door" for s in seen), STEP, "kept out")


async def until_listed_as_pending(member: Agent, name: str) -> None:
    await until(
        [member], lambda seen: f"pending approval: {name}" in str(seen[0]["warnings"]), STEP, f"{name} is pending"
    )


async def era_of(agents: Sequence[Agent]) -> str:
    [[era]] = {tuple((await ask(agent, "members"))["eras"]) for agent in agents}
    return str(era)


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


@pytest.mark.smoke("secret rotation")
async def test_a_machine_that_missed_two_secret_rotations_rejoins_with_its_old_config(lab: Lab) -> None:
    agents = here, away = await launch(await add_machines(lab, 2), new_network(2), **GOSSIP_ONLY)
    await together(agents, "one network")
    await away.stop()
    await together([here], "one machine is off")
    for _ in range(2):
        assert "updated on return: node-2" in await operate(here, "rotate", "--yes")
    # Use a machine-local directory instead of /oem, which cannot be created without changing the host.
    script = f"mkdir /run/oem && cp -p {CONFIG} /run/oem && mount -o bind,ro /run/oem /run/oem && ! touch /run/oem/x"
    await away.machine.run("sh", "-c", script)
    began = time.monotonic()
    away.process = await away.machine.start("kairos", "start", "--config", "/run/oem")
    await together(agents, "the machine is back")
    print(f"back {time.monotonic() - began:.2f} s after its start, in era {await era_of(agents)}")


@pytest.mark.thorough
async def test_after_a_secret_rotation_the_old_token_alone_admits_no_new_machine(lab: Lab) -> None:
    network, machines = new_network(1), await add_machines(lab, 4)
    install_engine(lab)
    [first] = await launch(machines[:1], network)
    await until([first], all_ready, STEP, "a cluster")
    assert "never been rotated" in await operate(first, "admit", "node-2", code=1)

    [deaf] = await launch(machines[1:2], network, operator=str(Identity(bytes(32)).peer_id), **GOSSIP_ONLY)
    await together([first, deaf], "a machine that heeds another key")
    assert "would lock out node-2" in await operate(first, "rotate", "--yes", code=1)
    assert "Left out: node-2" in await operate(first, "rotate", "--yes", "--without", "node-2")
    await deaf.stop()
    [late] = await launch(machines[1:2], network, **GOSSIP_ONLY)
    [status] = await until_pending(late)
    for command in ("status", "doctor"):
        shown = (await late.machine.run("kairos", command, check=False)).stdout
        assert f"kairos admit {status['me']['peer']}" in " ".join(shown.split()), shown
    await until_listed_as_pending(first, "node-2")
    assert status["me"]["peer"] in await operate(first, "admit")
    await operate(first, "admit", "node-2", "--yes")

    renewed, bridge = Agent(machines[2]), Agent(machines[3])
    renewed.configure(await operate(first, "create-config", "--renew", CONFIG))
    await renewed.start()
    bridge.configure(network.cloud_config())
    give_key(bridge.machine)
    bridge.process = await bridge.machine.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    agents = [first, late, renewed, bridge]
    await together(agents, "all are in")
    before = await era_of(agents)
    assert "New since the last rotation: node-3" in await operate(bridge, "rotate", "--yes")
    seen = await together(agents, "all have followed")
    assert await era_of(agents) != before
    await bridge.machine.run("ping", "-c1", "-w60", seen[0]["me"]["address"], timeout=STEP)


@pytest.mark.thorough
@pytest.mark.remedy("kairos admit")
async def test_machines_that_require_approval_form_no_cluster_until_they_are_approved(lab: Lab) -> None:
    install_engine(lab)
    agents = one, other = [Agent(machine) for machine in await add_machines(lab, 2)]
    file = await operate(one, "create-config", "--approve", "--nodes", "1")
    for agent in agents:
        agent.configure(f"{file}  disable_dht: true\n")
        await agent.start()
    await until_pending(*agents)
    await operate(one, "admit", "node-1", "--yes")
    await until([one], all_ready, STEP, "a cluster of the admitted machine")
    [status] = await until_pending(other)
    assert (status["cluster_id"], status["me"]["address"]) == (None, None)
    await until_listed_as_pending(one, "node-2")
    await operate(one, "admit", status["me"]["peer"])
    seen = await until(agents, all_ready, STEP, "both are ready")
    assert [status["me"]["role"] for status in seen] == ["master", "worker"]


@pytest.mark.thorough
@pytest.mark.parametrize("way", ["bootstrap", "relays"])
async def test_a_machine_behind_nat_enrolls_through_the_dht_or_a_relay(lab: Lab, way: str) -> None:
    public = await lab.add("public")
    settings = {way: [f"{public.ipv4}:7373"], **GOSSIP_ONLY}
    if way == "relays":
        await public.start("kairos", "relay", "--listen", "0.0.0.0:7373", log="relay")
    else:
        await launch([public], Network.new(9), **settings)
    router = {"router": Router.NO_UDP} if way == "relays" else {}
    machines = [await add_site(lab, name, **router) for name in ("shop", "ship")]
    agents = here, away = await launch(machines, new_network(2), **settings)
    await together(agents, "one network")
    await away.stop()
    await together([here], "one site is off")
    await operate(here, "rotate", "--yes")
    await away.machine.run("rm", "-r", "/var/lib/kairos/ledger")  # as after a month offline: no known peers
    began = time.monotonic()
    await away.start()
    await together(agents, "the site is back")
    print(f"back {time.monotonic() - began:.2f} s after its start, in era {await era_of(agents)}")


@pytest.mark.thorough
@pytest.mark.parametrize("victim", ["gets the order", "hears of it"])
async def test_killing_an_agent_during_a_secret_rotation_locks_no_node_out(lab: Lab, victim: str) -> None:
    network = new_network(2)
    first, second = await add_machines(lab, 2)
    [steady], fragile = await launch([first], network, **GOSSIP_ONLY), Agent(second)
    fragile.configure(network.cloud_config(**GOSSIP_ONLY))
    agents, fuse, eras = [steady, fragile], second.path("/var/lib/kairos/fuse"), set()
    program = (sys.executable, "-c", (Path(__file__).parent / "crashing_agent.py").read_text())
    for step in count(1):
        fragile.process = await second.start(*program, "start", "--config", CONFIG, log="kairos")
        await together(agents, f"one network after {step - 1} kills")
        await operate(steady, "rotate", "--yes")
        await together(agents, "the next rotation works")
        eras.add(await era_of(agents))
        fuse.write_text(str(step))
        giver = fragile if victim == "gets the order" else steady
        give_key(giver.machine)
        command = await giver.machine.start("kairos", "rotate", "--yes", env=KEY, log="rotate")
        while command.is_running and fragile.process.is_running:  # noqa: ASYNC110 - either may exit first
            await asyncio.sleep(0.1)
        await asyncio.sleep(1.0)  # the previous secret version's orders are pruned a moment later
        if fragile.process.is_running:
            break
        assert not fuse.exists(), fragile.process.last_lines()
        await command.kill(signal.SIGKILL)
    assert len(eras) == step > 4
    print(f"killed at each of {step - 1} moments of saving; nobody was locked out")


def replies(ping: Process) -> list[float]:
    """Return the wall times of the answers in the log of `ping -D`."""
    return [float(at) for at in re.findall(r"^\[([\d.]+)\] \d+ bytes from", ping.log.read_text(), re.MULTILINE)]


async def handshakes(agents: Sequence[Agent]) -> dict[tuple[str, str], float]:
    """Return the wall time at which each VPN session of these agents began."""
    return {
        (agent.name, peer["name"]): time.time() - peer["handshake"]
        for agent in agents
        for peer in (await ask(agent, "networks", "vpn"))["members"]
        if peer["handshake"] is not None
    }


def places(seen: Sequence[Status]) -> dict[str, tuple[str, ...]]:
    return {each["me"]["name"]: (each["me"]["address"], each["me"]["role"], each["cluster_id"]) for each in seen}


@pytest.mark.thorough
async def test_revoking_a_node_under_load_does_not_disturb_the_other_nodes(lab: Lab) -> None:
    install_engine(lab)
    network, (*machines, spare) = new_network(5), await add_machines(lab, 6)
    agents = await launch(machines, network)
    before = places(await until(agents, all_ready, STEP, "a cluster of five"))
    stolen = next(agent for agent in agents if before[agent.name][1] == "worker")
    others = [agent for agent in agents if agent is not stolen]
    await others[1].machine.start("iperf3", "-s")
    pings = {
        (one, to): await one.machine.start("ping", "-Dn", "-i0.1", before[to.name][0], log=f"ping-{to.name}")
        for one, to in permutations(agents, 2)
    }
    await until(agents, lambda _: all(len(replies(each)) > 60 for each in pings.values()), STEP, "pings")
    load = await others[0].machine.start("iperf3", "-c", before[others[1].name][0], "-b", "100M", "-t", "600")
    sessions = await handshakes(others)

    os.kill(await stolen.process.pid(), signal.SIGSTOP)  # it ignores orders, and its data plane keeps running
    print(await operate(others[0], "revoke", stolen.name, "--yes"))
    await asyncio.sleep(6.0)  # check that nothing happens
    ended, orders = time.time(), (await ask(others[0], "orders"))["orders"]
    [ordered] = [order["serial"] / 1000 for order in orders if order["kind"] == "revoke"]
    out = max(replies(ping)[-1] for pair, ping in pings.items() if stolen in pair) - ordered
    kept = [[*replies(ping), ended] for pair, ping in pings.items() if stolen not in pair]
    gap = max(later - earlier for times in kept for earlier, later in pairwise(times) if later > ordered)
    print(f"the fifth's last ping came {out:.2f} s after the order; longest gap among the others {gap:.2f} s")
    assert (out < 5.0, gap < 2.0, load.is_running) == (True, True, True)
    after = await handshakes(others)
    assert set(after) == {(one.name, to.name) for one, to in permutations(others, 2)}
    assert all(began < ordered or began - sessions[pair] > REKEY for pair, began in after.items())
    await asyncio.gather(*(each.kill() for each in (load, *pings.values())))

    async def is_out(agent: Agent) -> None:
        seen = await together(others, "the four are among themselves")
        assert places(seen) == {name: place for name, place in before.items() if name != stolen.name}
        assert all_ready(seen)
        assert [len(status["machines"]) for status in seen] == [4] * 4
        assert (await agent.machine.run("ping", "-c1", "-W1", before[others[0].name][0], check=False)).code

    await stolen.stop()
    await stolen.start()
    await until(others, lambda _: stolen.machine.path("/var/lib/kairos/left").exists(), STEP, "it erases itself")
    assert "revoked" in stolen.machine.path("/var/lib/kairos/left").read_text(), "so that its status says why"
    await is_out(stolen)
    await stolen.machine.run("kairos", "join")
    await until_pending(stolen)
    await is_out(stolen)
    [copy] = await launch([spare], network)
    await until_pending(copy)
    await is_out(copy)
    print(f"out after a restart, with a new identity, and on another machine; the four have era {await era_of(others)}")


@pytest.mark.thorough
@pytest.mark.remedy("kairos operator adopt")
async def test_a_lost_operator_key_can_be_replaced_in_a_running_cluster(lab: Lab) -> None:
    install_engine(lab)
    network, machines = new_network(1), await add_machines(lab, 4)
    [master] = await launch(machines[:1], network)
    [before] = await until([master], all_ready, STEP, "a cluster")
    worker, stolen = await launch(machines[1:3], network)
    await until([worker, stolen], all_ready, STEP, "two workers")
    await stolen.machine.power_off()
    await operate(master, "revoke", stolen.name, "--yes")
    await operate(master, "role", "spare", worker.name)
    await together([master, worker], "both have the orders")
    era, orders = await era_of([master, worker]), (await ask(master, "orders"))["orders"]

    laptop, key = machines[3], {"KAIROS_OPERATOR_KEY": "/run/new.key"}
    public = (await laptop.run("kairos", "operator", "create", env=key)).stdout.split()[-1]
    master.machine.path("/run/new.key").write_text(laptop.path("/run/new.key").read_text())
    file, adopt = network.cloud_config(operator=public), ("kairos", "operator", "adopt", "--yes")

    async def restart(agent: Agent) -> None:
        await agent.stop(signal.SIGTERM)
        agent.configure(file)
        await agent.start()
        await until([agent], all_ready, STEP, "ready with the new key")
        await together([master, worker], "still one network")

    await restart(master)
    assert "would lock out node-2" in (await master.machine.run(*adopt, env=key, check=False)).stderr
    await restart(worker)
    assert await era_of([master, worker]) == era
    renewal = await master.machine.run("kairos", "create-config", "--renew", CONFIG, env=key, check=False)
    assert "kairos operator adopt" in renewal.stderr
    await master.machine.run(*adopt, env=key, timeout=STEP)
    assert "no orders signed with a previous operator key" in (await master.machine.run(*adopt, env=key)).stdout

    bridge = Agent(laptop)
    bridge.configure(file)
    bridge.process = await laptop.start("kairos", "bridge", "--config", CONFIG, env=key)
    await stolen.machine.power_on()
    stolen.configure(file)
    await stolen.start()
    seen = await together([master, worker, bridge], "the new key opens the network")
    assert {status["cluster_id"] for status in seen} == {before["cluster_id"]}
    assert await era_of([master, worker, bridge]) != era
    kept = {(each["kind"], each["subject"]) for each in orders if each["kind"] not in ("era", "seal")}
    assert {kind for kind, _ in kept} >= {"revoke", "lead"}
    assert kept <= {(each["kind"], each["subject"]) for each in (await ask(bridge, "orders"))["orders"]}
    assert (await stolen.machine.run("ping", "-c1", "-w3", before["me"]["address"], check=False)).code
