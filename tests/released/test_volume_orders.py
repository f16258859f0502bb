"""A machine with 0.8.0 ignores the orders of a network without an operator key, so no command may claim success."""

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.lab import Lab
from kairos_testing.sites import Laptop
from tests.system.real_cluster import TIMEOUT, are_ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


async def test_an_order_without_an_operator_key_is_refused_until_the_master_is_upgraded(program_of):
    program = str(program_of("0.8.0"))
    network = Network.new(1)
    async with Lab() as lab:
        install_engine(lab)
        older = Agent(await lab.add("node-1"), program)
        older.configure(network.cloud_config(role="master"))
        await older.start()
        await until([older], are_ready, TIMEOUT, "the master is ready")
        laptop = Laptop(await lab.add("laptop"), network.token)
        refused = await laptop.run("kairos", "volume", "disable", check=False)
        assert refused.code == 1
        assert "node-1 would ignore the order" in " ".join(refused.stderr.split())

        await older.stop()
        newer = Agent(older.machine)
        await newer.start()
        await until([newer], are_ready, TIMEOUT, "the upgraded master is ready")
        assert "are off" in (await laptop.run("kairos", "volume", "disable")).stdout
