"""What the commands say and do on a machine with somebody else's k3s, and after the agent's removal."""

import asyncio
import json

import pytest

from kairos_sdk.engine.foreign import ADOPTED
from kairos_testing.agents import Agent, Network, install_engine, until

pytestmark = pytest.mark.simulation

DATABASE = "/var/lib/rancher/k3s/server/db/state.db"
DROP_IN = "/etc/systemd/system/k3s.service.d/00-kairos.conf"
ADOPT = "kairos deploy --adopt HOST..."
HAND_BACK = "kairos deploy --hand-back HOST..."


def write(machine, name, text=""):
    machine.path(name).parent.mkdir(parents=True, exist_ok=True)
    machine.path(name).write_text(text)


async def kairos(agent, *words, code=0):
    done = await agent.machine.run("kairos", *words, check=False, timeout=120)
    assert done.code == code, (words, done.stdout, done.stderr)
    return done.stdout + done.stderr


async def new_node(lab):
    install_engine(lab)
    agent = Agent(await lab.add("home"))
    agent.configure(Network.new(1).cloud_config(vpn={"create": False}))
    write(agent.machine, "/usr/lib/systemd/systemd")  # installed, but not running
    return agent


async def engine_is(agent, state):
    [status] = await until([agent], lambda seen: seen[0]["me"]["engine"] == state, 120, state)
    return status


async def try_kairos_beside_k3s(lab):
    agent = await new_node(lab)
    write(agent.machine, DATABASE, "theirs")
    assert ADOPT in await kairos(agent, "install", "--no-now")
    await agent.start()
    status = await engine_is(agent, "failed")
    assert not status["cluster_id"]
    assert ADOPT in status["me"]["message"]
    await asyncio.sleep(60)
    findings = json.loads(await kairos(agent, "doctor", "--json", code=1))
    assert [each["code"] for each in findings if each["check"] == "Kubernetes"] == ["foreign-kubernetes"]
    assert ADOPT in await kairos(agent, "engine", "restart", code=1)
    await agent.stop()
    assert "It stays as it is" in await kairos(agent, "uninstall", "--purge", code=1)
    assert "kept the Kubernetes that Kairos did not set up" in await kairos(agent, "uninstall", "--purge", "--yes")
    assert agent.machine.path(DATABASE).read_text() == "theirs"

    await agent.start()
    await engine_is(agent, "failed")
    agent.machine.path(DATABASE).unlink()
    await engine_is(agent, "ready")


async def uninstall_and_return(lab):
    agent = await new_node(lab)
    await kairos(agent, "install", "--no-now")
    await agent.start()
    await engine_is(agent, "ready")
    await agent.stop()
    write(agent.machine, DROP_IN)
    said = await kairos(agent, "uninstall")
    assert DROP_IN in said
    assert HAND_BACK in said
    assert "VPN" not in said
    assert "Warning" not in await kairos(agent, "install", "--no-now")
    await agent.start()
    await engine_is(agent, "ready")
    await agent.stop()

    assert HAND_BACK not in await kairos(agent, "uninstall", "--purge", code=1)
    write(agent.machine, ADOPTED, "{}")
    question = await kairos(agent, "uninstall", "--purge", code=1)
    assert "was here before Kairos" in question
    assert HAND_BACK in question


def test_an_agent_waits_beside_a_foreign_k3s_and_a_purge_spares_it(runner):
    runner.run(try_kairos_beside_k3s, seed=1)


def test_uninstall_names_what_stays_and_a_purge_names_an_adopted_cluster(runner):
    runner.run(uninstall_and_return, seed=1)
