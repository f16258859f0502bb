"""DNS records signed with the operator key, with a real agent."""

import asyncio

import pytest

from kairos_testing.agents import Agent, install_engine, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]

KEY = {"KAIROS_OPERATOR_KEY": "/run/operator.key"}


async def test_changing_a_signed_dns_record_requires_the_operator_key(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    agent = Agent(machine)

    async def until_hosts(address: str, *, is_listed: bool) -> None:
        async with asyncio.timeout(30):
            while (address in machine.path("/etc/hosts").read_text()) != is_listed:  # noqa: ASYNC110
                await asyncio.sleep(0.1)

    made = await machine.run("kairos", "create-config", "--nodes", "1", env=KEY)
    agent.configure(f"{made.stdout}  disable_dht: true\n  role: none\n")
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["address"], 60, "the VPN")
    await machine.run("kairos", "name", "add", "db", "10.1.0.50", env=KEY)

    for words in (("add", "db", "192.0.2.66"), ("remove", "db")):
        assert "operator key" in (await machine.run("kairos", "name", *words, check=False)).stderr
    await machine.run("kairos", "ledger", "set", "values", "names/db", '["192.0.2.66"]')
    await machine.run("kairos", "name", "add", "unsigned", "10.1.0.51")
    await until_hosts("10.1.0.51", is_listed=True)
    for text in (machine.path("/etc/hosts").read_text(), (await machine.run("kairos", "name", "list")).stdout):
        assert "10.1.0.50" in text
        assert "192.0.2.66" not in text

    await machine.run("kairos", "name", "remove", "db", env=KEY)
    await until_hosts("db.kairos", is_listed=False)
