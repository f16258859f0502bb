"""Machines with the same file find out that they are at two sites, and the doctor's commands name these."""

import json

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.sites import TIMEOUT, until_ready
from tests.system.real_cluster import KEY

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


async def until_doctor_names(agent, machines):
    """Wait until the note's commands name so many machines, and return them."""

    async def check():
        output = await agent.machine.run("kairos", "doctor", "--json", check=False, timeout=TIMEOUT)
        notes = [each for each in json.loads(output.stdout) if each["code"] == "sites-unnamed"]
        commands = [command for each in notes for command in each["commands"]]
        if " ".join(commands).count("--node") != machines:
            raise LabError(f"the notes are {notes}")
        return commands

    return await eventually(check, TIMEOUT)


@pytest.mark.remedy("kairos apply")
async def test_the_commands_of_the_doctor_name_two_sites_with_the_same_subnet(internet):
    home = await internet.add_site()
    shop = await internet.add_site()
    network = Network.new(3, operator=True)
    places = {"home-1": home, "home-2": home, "shop-1": shop, "laptop": home}
    *agents, laptop = [Agent(await site.add(name)) for name, site in places.items()]
    for agent in agents:
        agent.configure(network.cloud_config(disable_dht=False))
        await agent.start()
    laptop.configure(network.cloud_config(disable_dht=False))
    laptop.machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    await until_ready(agents)

    commands = await until_doctor_names(agents[0], 3)
    assert [each.partition(" --node ")[2] for each in commands] == ["home-1 --node home-2", "shop-1"]
    everywhere = await laptop.machine.run("kairos", "doctor", "--all", env=KEY, check=False, timeout=TIMEOUT)
    assert everywhere.stdout.count("seem to be at 2 sites") == 1
    assert all(each in everywhere.stdout for each in commands)
    for command, left in zip(commands, (1, 0), strict=True):
        await laptop.machine.run("sh", "-c", f"cd /var/log && {command} --yes", env=KEY, timeout=2 * TIMEOUT)
        await until_doctor_names(agents[0], left)
