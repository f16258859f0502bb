"""A laptop on 4G uses a master at home. Their routers allow no direct path, and both reach a worker in a cloud."""

import pytest

from kairos_testing.agents import Network, install_engine
from kairos_testing.lab import ForkServer, Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.sites import Laptop, start_agents, until_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


async def test_the_first_commands_of_a_laptop_reach_the_master_through_a_worker(forks: ForkServer) -> None:
    async with Lab(forks=forks) as lab:
        install_engine(lab)
        internet = await Internet.start(lab)
        home = await internet.add_site()
        mobile = await internet.add_mobile_site()  # with the same private subnet
        await mobile.router.run("ip", "link", "set", "eth0", "mtu", "1280")  # larger packets to it are lost silently
        network = Network.new(2, operator=True)
        agents = await start_agents([await home.add("master")], network.token, role="master", nat_probing=False)
        agents += await start_agents([await internet.add_public("cloud")], network.token, role="worker")
        await until_ready(agents)
        laptop = Laptop(await mobile.add("laptop"), network.token)
        await laptop.run("sh", "-c", 'umask 077; echo "$0" > ~/.config/kairos/operator.key', network.operator_key)

        assert "cloud is online" in (await laptop.run("kairos", "logs", "master")).stdout
        await laptop.run("kairos", "get-kubeconfig", "--merge")
        assert "master" in (await laptop.run("k3s", "kubectl", "get", "nodes")).stdout
        assert "relayed by cloud" in (await laptop.run("kairos", "status")).stdout
