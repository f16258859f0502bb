"""A machine with 0.9.0 ignores the orders that the token signs, so a command refuses before any change."""

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.sites import Laptop
from tests.system.real_cluster import TIMEOUT, are_ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


async def test_an_order_of_the_token_is_refused_until_the_machine_is_upgraded_and_a_restore_still_works(release):
    async with Lab() as lab:
        network = Network.new(1)
        install_engine(lab)
        master, older = Agent(await lab.add("node-1")), Agent(await lab.add("node-2"), str(release))
        for agent, role in ((master, "master"), (older, "worker")):
            agent.configure(network.cloud_config(role=role))
            await agent.start()
        await until([master, older], are_ready, TIMEOUT, "Kubernetes is ready")
        laptop = Laptop(await lab.add("laptop"), network.token)
        laptop.machine.path("/run/change.yaml").write_text("p2p: {images: {quota_mb: 4321}}")
        apply = ("kairos", "apply", "/run/change.yaml", "--yes")
        for command in (apply, ("kairos", "logs", "node-2"), ("kairos", "https", "enable")):
            refused = await laptop.run(*command, check=False)
            assert refused.code == 1
            assert "the Kairos on node-2 follows no orders" in refused.stderr
        backup = (await laptop.run("kairos", "backup", "create")).stdout.split()[1].rstrip(":")
        await laptop.run("kairos", "restore", backup, "--yes")

        await older.stop()
        newer = Agent(older.machine)
        await newer.start()
        await until([newer], are_ready, TIMEOUT, "the upgraded worker is ready")
        await eventually(lambda: laptop.run(*apply), TIMEOUT)
        assert "4321" in (await newer.machine.run("kairos", "config")).stdout
