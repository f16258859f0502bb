"""Name resolution with real agents, each on a machine with its own hosts file."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import Lab, Machine

pytestmark = [pytest.mark.system, pytest.mark.thorough]

ASK = """
import sys, dns.message, dns.query
reply = dns.query.udp(dns.message.make_query(sys.argv[2], "A"), sys.argv[1], 5)
print(*(each for records in reply.answer for each in records))
"""


async def answers(machine: Machine, address: str, *command: str) -> None:
    """Wait until a command's first word of output is `address`, or until it prints nothing if that is empty."""
    deadline = time.monotonic() + 60
    while (told := await machine.run(*command, check=False)).stdout.split()[:1] != address.split():
        assert time.monotonic() < deadline, told
        await asyncio.sleep(0.1)


@pytest.mark.timeout(300)
async def test_machine_names_and_dns_records_resolve_on_every_node_until_uninstall(lab: Lab) -> None:
    install_engine(lab)
    machines = one, two, three = [await lab.add(f"node-{number}") for number in (1, 2, 3)]
    await three.run("sh", "-c", "cp /etc/hosts /run/hosts && mount --bind /run/hosts /etc/hosts")  # as in a container
    before = [machine.path("/etc/hosts").read_bytes() for machine in machines]
    agents = await launch(machines, Network.new(len(machines)), dns=True)
    seen = await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), 90, "the VPN")
    address = seen[1]["me"]["address"]
    await asyncio.gather(*(answers(each, address, "getent", "hosts", "node-2.kairos") for each in machines))

    await one.run("kairos", "name", "add", "DB.kairos", "10.1.0.50")
    await one.run("kairos", "name", "add", "*.apps", "10.1.0.7")
    await one.run("kairos", "ledger", "set", "values", "dns/web[0-9].internal", '{"A": "10.1.0.9"}')
    await answers(three, "10.1.0.50", "getent", "hosts", "db.kairos")
    await answers(three, "10.1.0.7", sys.executable, "-c", ASK, address, "shop.apps.kairos")
    await answers(three, "10.1.0.9", sys.executable, "-c", ASK, address, "web1.internal")
    listed = json.loads((await one.run("kairos", "name", "list", "--json")).stdout)
    assert [each["kind"] for each in listed] == ["machine"] * 3 + ["record"] * 2 + ["pattern"]
    refusals = {
        "add node-2 ::1": "a machine has",
        "add a_b ::1": "letters",
        "add a b": "not a valid IP address",
        "remove a": "no record",
    }
    for words, why in refusals.items():
        assert why in (await one.run("kairos", "name", *words.split(), check=False)).stderr
    await two.run("kairos", "name", "remove", "db")
    await answers(three, "", "getent", "-s", "files", "hosts", "db.kairos")

    await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 90, "Kubernetes")
    for agent in agents:
        await agent.stop(signal.SIGTERM)
        await answers(agent.machine, address, "getent", "hosts", "node-2.kairos")
        assert "removed the names" in (await agent.machine.run("kairos", "uninstall")).stdout
    assert [machine.path("/etc/hosts").read_bytes() for machine in machines] == before
