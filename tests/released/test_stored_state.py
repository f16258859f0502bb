"""Today's Kairos opens what the agents of each release have stored."""

import asyncio
import json
import signal
from itertools import permutations

import pytest

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET, Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.images import oci_archive, pull
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.webhook import Webhook
from tests.released.sources import COMMITS, LAST_RELEASE
from tests.system.backups.test_restore import create, names

pytestmark = [pytest.mark.system, pytest.mark.timeout(1500)]

TIMEOUT = 300


class Node(Agent):
    def __init__(self, machine, program="kairos"):
        super().__init__(machine, program)
        self.program = program


async def kairos(agent, line):
    """Run the command of the agent's own version."""
    done = await agent.machine.run(agent.program, *line.split(), env={"KAIROS_OPERATOR_KEY": KEY_FILE}, timeout=TIMEOUT)
    return done.stdout


async def read(agent, line):
    return json.loads(await kairos(agent, f"{line} --json"))


async def get(agent, route):
    return await asyncio.to_thread(ApiClient(f"unix://{agent.machine.path(SOCKET)}", {}).get, route)


async def until_ready(agents):
    return await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "a cluster")


def has(version, first):
    """Return True if a release has what came with the release `first`."""
    return list(COMMITS).index(version) >= list(COMMITS).index(first)


async def form(lab, version, program):
    """Return the master and the worker."""
    install_engine(lab)
    network = Network.new(2, operator=has(version, "0.1.0"))
    agents = [Node(await lab.add(f"node-{number}"), program) for number in range(2)]
    # The first build's VPN does not run with today's cryptography library.
    settings = {"dns": True} if has(version, "0.1.0") else {"vpn": {"create": False}}
    for agent in agents:
        agent.configure(network.cloud_config(**settings))
        if network.operator_key:
            agent.machine.path(KEY_FILE).write_text(network.operator_key)
        await agent.start()
    seen = await until_ready(agents)
    return agents if seen[0]["me"]["role"].startswith("master") else agents[::-1]


async def fill(lab, agents, version):
    """Store something in each format that the release has."""
    master, worker = agents
    await create(master, "kept")
    if has(version, "0.2.0"):
        backup = await eventually(lambda: read(master, "backup create"), TIMEOUT)
    if has(version, "0.5.0"):  # the cluster then has a history
        await kairos(master, f"restore {backup['id']} --yes")
        await until_ready(agents)
    await kairos(master, "ledger set values colour blue")
    if has(version, "0.1.0"):
        await kairos(master, "name add printer 10.9.9.9")
        await kairos(master, "vpn peer add phone --generate-key --endpoint 192.0.2.1:51820")
        await kairos(master, f"role spare {worker.name}")
        await kairos(master, "rotate --yes")
    if has(version, "0.3.0"):
        master.machine.path("/run/shop.tar").write_bytes(oci_archive("shop:1", [{"/app": b"shop"}]))
        await kairos(master, "image push /run/shop.tar")
        await kairos(master, "https enable --yes")
    if has(version, "0.4.0"):
        webhook = await Webhook.start(await lab.add("phone"))
        await kairos(master, f"notify add {webhook.url} --name phone --format json")


async def state_of(master, version):
    """Return what the master knows by itself."""
    status = await master.status()
    state = {
        "cluster": (status["cluster_id"], status.get("generation", 1)),
        "machine": [status["me"][key] for key in ("peer", "name", "role", "address")],
        "value": "blue" in await kairos(master, "ledger get values colour"),
    }
    if has(version, "0.1.0"):
        state["name"] = "10.9.9.9" in await kairos(master, "name list")
        state["guest"] = "phone" in json.dumps(await read(master, "vpn peers"))
        state["orders"] = sorted(order["signed"] for order in (await get(master, "orders"))["orders"])
        state["secret versions"] = (await get(master, "members"))["eras"]
    assert all(state.values()), state
    return state


async def services_of(master, version):
    """Return what the plugins offer once Kubernetes runs."""
    state = {}
    if has(version, "0.3.0"):
        state["image"] = await pull(master.machine, "shop:1")
        state["certificate"] = await kairos(master, "https certificate")
        state["key holders"] = [each["peer"] for each in (await get(master, "key-holders"))["machines"]]
    if has(version, "0.4.0"):
        state["notifications"] = [each["name"] for each in (await read(master, "notify list"))["destinations"]]
    if not all(state.values()):
        raise LabError(f"something is still missing: {state}")
    return state


@pytest.mark.parametrize(
    "version", [pytest.param(each, marks=() if each == LAST_RELEASE else pytest.mark.thorough) for each in COMMITS]
)
async def test_a_cluster_keeps_all_its_state_after_an_upgrade(program_of, version):
    program = await asyncio.to_thread(program_of, version)
    async with Lab() as lab:
        old = await form(lab, version, program)
        await fill(lab, old, version)
        services = await eventually(lambda: services_of(old[0], version), TIMEOUT)
        backups = await read(old[0], "backup list") if has(version, "0.2.0") else None
        state = await state_of(old[0], version)
        for agent in old:
            await agent.stop(signal.SIGTERM)

        master, worker = new = [Node(agent.machine) for agent in old]
        await master.start()  # alone, so that its state can come only from its disk
        await until_ready([master])
        assert await state_of(master, version) == state
        await worker.start()
        await until_ready(new)
        assert await eventually(lambda: services_of(master, version), TIMEOUT) == services
        for source, target in permutations(new, 2):
            address = (await target.status())["me"]["address"]
            await source.machine.run("ping", "-c", "1", "-w", "60", address, timeout=70)

        if backups is not None:
            await create(master, "later")
            await kairos(master, f"restore {backups[0]['id']} --yes")
        assert {"kept", "later"} & set(await names(master, "namespaces")) == {"kept"}
